"""Defines `Write`, the batch of commands that travels from `Backend.submit` through the log and back with its results.

All writers use this one type: pipelines, transactions, scripts, HTTP events and the node's own bookkeeping. A single
command is a batch of one. The submitter supplies a `done` callback, which `hand_out` calls once the entry has been
applied.

A `Write` is not atomic. For example, its commands may belong to different shards, and `split_by_shard` then divides it
into parts that commit independently. Atomicity requires a `Transaction`, which is a single command.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate, compress, repeat
from operator import itemgetter
from typing import Any, Generic, Protocol, TypeAlias, TypeVar, cast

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
from riverbus.messages import XADD, BusError, DiskFull, ErrorReply, NotAccepted, OutcomeUnknown, OutOfMemory, Reply

NO_KEYS = ErrorReply("NOKEYS this channel has durability none: it remembers no keys. Publish without one")
# The commands for which `payloads_of` returns messages.
_ERRORS = {error.code: error for error in (OutOfMemory, DiskFull, NotAccepted, OutcomeUnknown)}
APPENDING = frozenset((Publish, PublishOnce, PublishRun, StreamWrite, XAdd))

Label = TypeVar("Label")
Result: TypeAlias = Reply | BusError


class Client(Protocol):
    """The connection that waits for a write. If it closes, writes that are neither proposed nor answered are
    dropped.
    """

    id: int
    published: int
    published_bytes: int
    rights_changed_at: float

    @property
    def is_closed(self) -> bool: ...

    def refusal_of(self, command: Command) -> ErrorReply | None:
        """Returns an error if the user has lost the permission for a command since it was submitted, or else None."""


Slot = TypeVar("Slot", default=Any)  # code that only passes a write on omits the parameter


class Write(msgspec.Struct, Generic[Slot], eq=False):
    """A batch of commands on its way through the log, and afterwards their results.

    Commands for the same shard keep their order. `done` is called when every command has a result, which may happen
    before `submit` returns.

    If `ack` is MEMORY, `done` may be called twice. The first call comes when a quorum holds the write in memory, and
    has `is_held` set but not `is_final`. The second call comes with the final outcome.
    """

    commands: Sequence[Command]
    done: Callable[[Write[Slot]], None]
    client: Client | None = None
    slot: Slot = cast("Any", None)  # the submitter's own context, which tells `done` where the results belong
    ack: str = QUORUM  # the durability to wait for; NONE and MEMORY are valid only for `Publish`
    # If all commands are known to be plain, the sum of their `count_of`; `size` then sums their `size_of`.
    plain_count: int = 0
    size: int = 0
    shards: Sequence[int] | None = None  # the shard of each command; if None, each command's first key decides
    grace_s: float = 0.0  # once sent, wait for the outcome until this age, even if the node is cut off
    tickets: Tickets | None = (
        None  # reply slots of plain or blocking writes; `client` is None if they belong to several connections
    )

    results: Sequence[Result] = ()
    work: int = 0  # the work that the replica measured, if it was significant
    may_have_errors: bool = False
    is_held: bool = False
    is_final: bool = False

    # These fields belong to the route (consensus/route.py).
    submitted_at: float = 0.0
    charge_bytes: int = 0
    long: Task[LongTransaction] | LongTransaction | None = None  # logged in place of the write's only transaction

    def senders(self) -> list[int]:
        """Returns, for each command, the ID of the client that sent it, or 0 if there is no client."""
        if self.tickets is not None:
            return self.tickets.ids()
        return [0 if self.client is None else self.client.id] * len(self.commands)

    def hold(self, results: Sequence[Result]) -> None:
        """Reports early results, once a quorum holds the write in memory."""
        self.results, self.is_held = results, True
        self.done(self)

    def fail(self, error: BusError | ErrorReply) -> None:
        self.results, self.may_have_errors, self.is_final = [error] * len(self.commands), True, True
        self.done(self)


def hand_out(writes: Iterable[Write], results: Sequence[Result], messages: Sequence[int], counters: Counters) -> None:
    """Distributes the results of an applied batch to its writes, counts published messages, and calls each `done`.

    `results` and `messages` have one item per command: the command's result, and the number of messages it published.
    """
    has_errors = any(map(issubclass, set(map(type, results)), repeat((BusError, ErrorReply))))
    totals = [0, *accumulate(messages)]
    is_mixed = 0 in messages  # some commands published nothing, so their bytes must not be counted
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
    """Submits a single command, with `ack` NONE or QUORUM. If `shard` is None, the command's key selects the shard."""
    backend.submit(Write((command,), _pass_result, client, done, ack, shards=None if shard is None else (shard,)))


def _pass_result(write: Write[Callable[[Result], None]]) -> None:
    write.slot(write.results[0])


def first_error(results: Sequence[Result]) -> BusError | ErrorReply | None:
    """Returns the error that best represents these results, or None if all commands succeeded.

    A `BusError` takes precedence over a command's own error, because it may mean that the outcome is unknown.
    """
    errors = [result for result in results if isinstance(result, BusError | ErrorReply)]
    return min(errors, key=lambda error: isinstance(error, ErrorReply), default=None)


def error_of(result: Result) -> BusError:
    """Returns a failed write's error, with the type that belongs to its code."""
    if isinstance(result, BusError):
        return result
    assert isinstance(result, ErrorReply)
    code, _, reason = result.text.partition(" ")
    return _ERRORS.get(code, BusError)(reason)


# --- channel rules ----------------------------------------------------------------------------------------------------


def payloads_of(command: Command) -> Sequence[bytes]:
    """Returns the messages that a command appends to the channel or stream named in its first field."""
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
    """Returns the durability that a command must wait for under its channel's rule, or the rule's rejection.

    Two cases wait for QUORUM although the rule asks for less. XADD is always logged. Under durability `memory`, a
    command that replies with a message ID also waits, because an ID is returned only after the commit.
    """
    if not (payloads := payloads_of(command)):
        return QUORUM
    rule = rule_of(command[0])
    if rule.durability == NONE and isinstance(command, (PublishOnce, PublishRun)):
        return NO_KEYS
    # A rule at the maximum setting imposes no limit of its own, because a stream entry may be larger than a message.
    if (size := max(map(len, payloads))) > rule.payload and rule.payload < MESSAGE_BYTES_MAX:
        return ErrorReply(f"ERR message of {size} bytes, the limit of this channel's rule is {rule.payload}")
    if type(command) is not Publish or command.kind == XADD or (rule.durability == MEMORY and command.style == "id"):
        return QUORUM
    return rule.durability


# --- splitting a write ------------------------------------------------------------------------------------------------


def split_by_shard(write: Write, shard_of: ShardOf) -> dict[int, Write]:
    if write.shards:
        return split(write, write.shards)
    # A plain write's first field is its only key; DEL wraps it in a tuple.
    if write.tickets is not None and write.plain_count:
        names = [name if type(name) is bytes else name[0] for name in map(itemgetter(0), write.commands)]
        return split(write, list(map(shard_of, names)))
    return split(write, [shard_of(FACTS[type(each)].keys_of(each)[0]) for each in write.commands])


def split(write: Write, labels: Sequence[Label]) -> dict[Label, Write]:
    """Splits a write into one write per distinct label. `labels` has one item for each command.

    The original write is done when all parts are done. The exception is a write with `tickets` (reply slots), whose
    parts are answered independently.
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
    """Returns an independently answered write that contains only the commands at `positions`."""
    commands, client = list(map(write.commands.__getitem__, positions)), tickets.only_connection
    part = Write(commands, write.done, client, write.slot, write.ack, write.plain_count and tickets.count, tickets.size)
    part.tickets, part.is_held, part.grace_s = tickets, write.is_held, write.grace_s
    if write.shards:  # scripts or transactions, whose tickets do not record a size or a count
        part.shards = [write.shards[at] for at in positions]
        part.plain_count = 0
    return part


class _Parts(msgspec.Struct):
    whole: Write
    results: list[Result]
    unanswered: int
    unfinished: int

    def on_part(self, part: Write[list[int]]) -> None:
        """Copies a part's results into the whole write, and completes the whole write once every part has results."""
        whole = self.whole
        for at, result in zip(part.slot, part.results, strict=True):
            self.results[at] = result
        whole.work += part.work
        whole.may_have_errors |= part.may_have_errors
        was_answered = part.is_held and part.is_final  # this part already reported early results
        if not was_answered:
            self.unanswered -= 1
        if part.is_final:
            self.unfinished -= 1
        if not self.unfinished:
            whole.results, whole.is_final = self.results, True
            whole.done(whole)
        elif not self.unanswered and not whole.is_held:
            whole.hold(self.results)
