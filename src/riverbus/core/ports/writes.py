"""The unit of the write path: a batch of commands, from `Backend.submit` until its results are handed out.

A lone command is a batch of one. Pipelines, transactions, scripts, HTTP events and the node's own bookkeeping all
submit a `Write`. It is not atomic: that takes a `Transaction`, which is one command.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate, compress, repeat
from operator import itemgetter
from typing import Any, Protocol, TypeAlias, TypeVar

import msgspec

from riverbus._native import Tickets, size_of
from riverbus.commands import (
    FACTS,
    Command,
    LongTransaction,
    Publish,
    PublishOnce,
    PublishRun,
    ShardOf,
    StreamWrite,
    XAdd,
    count_of,
)
from riverbus.core.loop.steps import Task
from riverbus.core.model.counters import Counters
from riverbus.core.model.rules import MEMORY, NONE, QUORUM, ChannelRule
from riverbus.limits import MESSAGE_BYTES_MAX
from riverbus.messages import XADD, BusError, ErrorReply, Reply

NO_KEYS = ErrorReply("NOKEYS this channel has durability none: it remembers no keys. Publish without one")
APPENDING = frozenset((Publish, PublishOnce, PublishRun, StreamWrite, XAdd))  # the commands that have `payloads_of`

Label = TypeVar("Label")
Result: TypeAlias = Reply | BusError


class Client(Protocol):
    """The connection that waits for a write. Once it is closed, what is neither proposed nor answered is dropped."""

    id: int
    published: int
    published_bytes: int
    rights_changed_at: float

    @property
    def is_closed(self) -> bool: ...

    def refusal_of(self, command: Command) -> ErrorReply | None:
        """Returns the error if the user has lost the right to a command since it was submitted, or else None."""


class Write(msgspec.Struct, eq=False):
    """A batch of commands on its way through the log, and then their results.

    Commands of one shard keep their order. `done` is called when each has its result, perhaps within `submit`. With the
    `ack` MEMORY, `done` may be called once before that, while `is_final` is false: a majority holds it then.
    """

    commands: Sequence[Command]
    done: Callable[[Write], None]
    client: Client | None = None
    slot: Any = None  # where the submitter wants the results
    ack: str = QUORUM  # NONE and MEMORY are only for `Publish`
    plain_count: int = 0  # if all commands are known to be plain: their `count_of`; and `size` is their `size_of`
    size: int = 0
    shards: Sequence[int] | None = None  # of each command. None: that of its first key
    grace_s: float = 0.0  # a sent write waits for its outcome until this age, even if the node is cut off
    tickets: Tickets | None = (
        None  # for plain or blocking writes of connections. `client` is None if they are of several
    )

    results: Sequence[Result] = ()
    work: int = 0  # as measured by the replica, if it was more than a little
    may_have_errors: bool = False
    is_held: bool = False
    is_final: bool = False

    # The route's bookkeeping.
    submitted_at: float = 0.0
    charge_bytes: int = 0
    long: Task[LongTransaction] | LongTransaction | None = None  # what the log gets in place of its one transaction

    def senders(self) -> list[int]:
        """Returns the id of each command's client, or 0."""
        if self.tickets is not None:
            return self.tickets.ids()
        return [0 if self.client is None else self.client.id] * len(self.commands)

    def hold(self, results: Sequence[Result]) -> None:
        """Reports early results, once a majority holds the write in memory."""
        self.results, self.is_held = results, True
        self.done(self)

    def fail(self, error: BusError | ErrorReply) -> None:
        self.results, self.may_have_errors, self.is_final = [error] * len(self.commands), True, True
        self.done(self)


def hand_out(writes: Iterable[Write], results: Sequence[Result], messages: Sequence[int], counters: Counters) -> None:
    """Gives each write of a batch its final results, counts its published messages, and calls its `done`.

    `results` and `messages` have an item for each command: its result, and how many messages it has published.
    """
    has_errors = any(map(issubclass, set(map(type, results)), repeat((BusError, ErrorReply))))
    totals = [0, *accumulate(messages)]
    is_mixed = 0 in messages  # some commands have published nothing, and their bytes do not count
    counters.published_messages += totals[-1]
    end = 0
    for write in writes:
        start, end = end, end + len(write.commands)
        write.results = results[start:end]
        write.may_have_errors = has_errors
        write.is_final = True
        if write.tickets is not None:
            write.tickets.count_published(messages[start:end])
        elif write.client is not None and totals[end] != totals[start]:
            client = write.client
            client.published += totals[end] - totals[start]
            if is_mixed:
                publishes = compress(write.commands, messages[start:end])
                client.published_bytes += sum(map(size_of, publishes))
            else:
                client.published_bytes += write.size
        write.done(write)


class Submitter(Protocol):
    def submit(self, write: Write) -> None: ...


def submit_one(
    backend: Submitter,
    shard: int | None,
    command: Command,
    done: Callable[[Result], None] = lambda _: None,
    client: Client | None = None,
    ack: str = QUORUM,
) -> None:
    """Submits a batch of one, for NONE or QUORUM. Without a `shard` it goes to that of its key."""
    backend.submit(Write((command,), _pass_result, client, done, ack, shards=None if shard is None else (shard,)))


def _pass_result(write: Write) -> None:
    write.slot(write.results[0])


def first_error(results: Sequence[Result]) -> BusError | ErrorReply | None:
    """Returns the error that stands for these results, or None.

    An error of the bus comes before that of a command, as it may mean that the outcome is unknown.
    """
    errors = [result for result in results if isinstance(result, BusError | ErrorReply)]
    return min(errors, key=lambda error: isinstance(error, ErrorReply), default=None)


# --- channel rules ----------------------------------------------------------------------------------------------------


def payloads_of(command: Command) -> Sequence[bytes]:
    """Returns the messages that a command appends to the name in its first field."""
    if isinstance(command, (Publish, PublishRun)):
        return command.payloads
    if isinstance(command, XAdd):
        return (command.body,)
    if isinstance(command, StreamWrite):
        return command.bodies
    return (command.payload,) if isinstance(command, PublishOnce) else ()


def messages_in(commands: Iterable[Command]) -> int:
    return sum(map(len, map(payloads_of, commands)))


def ack_of(command: Command, rule_of: Callable[[bytes], ChannelRule]) -> str | ErrorReply:
    """Returns what a write waits for under the rule of its channel, or why that rule refuses it.

    An id is returned only after the commit, and a stream is always logged.
    """
    if not (payloads := payloads_of(command)):
        return QUORUM
    rule = rule_of(command[0])
    if rule.durability == NONE and isinstance(command, (PublishOnce, PublishRun)):
        return NO_KEYS
    # The highest setting is no limit of the rule's own: a stream's entry may be larger than a message.
    if (size := max(map(len, payloads))) > rule.payload and rule.payload < MESSAGE_BYTES_MAX:
        return ErrorReply(f"ERR message of {size} bytes, the limit of this channel's rule is {rule.payload}")
    if type(command) is not Publish or command.kind == XADD or (rule.durability == MEMORY and command.style == "id"):
        return QUORUM
    return rule.durability


# --- a write in parts -------------------------------------------------------------------------------------------------


def split_by_shard(write: Write, shard_of: ShardOf) -> dict[int, Write]:
    if write.shards:
        return split(write, write.shards)
    if write.tickets is not None and write.plain_count:  # a plain write has its one name first, and DEL in a tuple
        names = [name if type(name) is bytes else name[0] for name in map(itemgetter(0), write.commands)]
        return split(write, list(map(shard_of, names)))
    return split(write, [shard_of(FACTS[type(each)].keys_of(each)[0]) for each in write.commands])


def split(write: Write, labels: Sequence[Label]) -> dict[Label, Write]:
    """Splits a write into a write for each label, with the commands that have it.

    `write` is done when all of them are. But parts with tickets are answered each on its own.
    """
    if labels.count(labels[0]) == len(labels):
        return {labels[0]: write}
    positions: dict[Label, list[int]] = {}
    for at, label in enumerate(labels):
        positions.setdefault(label, []).append(at)
    if write.tickets is not None:
        return {label: _picked(write, some, write.tickets.pick(some)) for label, some in positions.items()}
    done = _Parts(write, [None] * len(labels), len(positions), len(positions)).on_part
    parts = {}
    for label, some in positions.items():
        commands = [write.commands[at] for at in some]
        count, size = write.plain_count and sum(map(count_of, commands)), sum(map(size_of, commands))
        parts[label] = Write(commands, done, write.client, some, write.ack, count, size, is_held=write.is_held)
    return parts


def _picked(write: Write, positions: list[int], tickets: Tickets) -> Write:
    """Returns a write of only the commands at these positions, which is answered on its own."""
    commands, client = list(map(write.commands.__getitem__, positions)), tickets.only_connection
    part = Write(commands, write.done, client, write.slot, write.ack, write.plain_count and tickets.count, tickets.size)
    part.tickets, part.is_held, part.grace_s = tickets, write.is_held, write.grace_s
    if write.shards:  # scripts or transactions, whose tickets don't have their size or their count
        part.shards = [write.shards[at] for at in positions]
        part.plain_count = 0
    return part


class _Parts(msgspec.Struct):
    whole: Write
    results: list[Result]
    unanswered: int
    unfinished: int

    def on_part(self, part: Write) -> None:
        """Copies a part's results into the whole write, and answers that once all parts have results."""
        whole = self.whole
        for at, result in zip(part.slot, part.results, strict=True):
            self.results[at] = result
        whole.work += part.work
        whole.may_have_errors |= part.may_have_errors
        was_answered = part.is_held and part.is_final  # this is its second call
        if not was_answered:
            self.unanswered -= 1
        if part.is_final:
            self.unfinished -= 1
        if not self.unfinished:
            whole.results, whole.is_final = self.results, True
            whole.done(whole)
        elif not self.unanswered and not whole.is_held:
            whole.hold(self.results)
