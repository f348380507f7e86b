"""Prepares commands for the log, and splits a command into parts if its keys span several shards.

Each shard's part of a command is one operation in that shard's log, however many keys or IDs it has. A replica applies
a long operation in steps, but no client can observe the state between two steps (state/work.py). The parts of different
shards commit independently.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import groupby
from typing import Any

from xxhash import xxh3_64_intdigest

from riverbus import limits
from riverbus.commands import (
    FACTS,
    Answered,
    Command,
    Del,
    MGet,
    Pairs,
    Transaction,
    XAdd,
    XAutoClaim,
    XReadGroup,
    XTrim,
    keys_of,
    needs_one_shard,
)
from riverbus.core.delivery.replies import error_reply
from riverbus.core.local.state import keyspace_of, machines_of
from riverbus.core.loop.steps import Made, Task
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.refusals import CROSS_SHARD, REPLY_TOO_LARGE
from riverbus.core.ports.interfaces import Backend
from riverbus.core.ports.writes import ack_of, first_error
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.writing import Plan, with_node_size
from riverbus.core.state.admission import refusal_of, rehearse
from riverbus.core.state.operations import refusal_at
from riverbus.core.state.reply_bounds import may_reply_too_much, may_return_data
from riverbus.core.state.streams.trimming import one_by_one
from riverbus.core.state.work import Lookups
from riverbus.limits import WRITE_ITEMS_MAX
from riverbus.messages import OK, ErrorReply, Reply

LOOKUP_US = 5  # to look up a stored entry
SEEDED = frozenset(kind for kind in FACTS if hasattr(kind, "seed"))
COUNTED = frozenset((XAdd, XAutoClaim, XReadGroup, XTrim))  # `bounded` may lower their COUNT or LIMIT


def new_seed(registry: Registry) -> int:
    """Returns a random number. A command carries it, so that a draft and all replicas pick the same."""
    registry.seeds += 1
    return xxh3_64_intdigest(b"%d %d" % (registry.backend.wall_ms(), registry.seeds)) >> 1


def bounded(registry: Registry, command: Any, among: int = 1) -> Any:
    """Returns the command with a random seed if it needs one, and a cap on the entries it reads, claims or trims.

    The cap is its share of an operation that has `among` such commands. An exact XTRIM and an XREADGROUP without CLAIM
    have no cap, because their replies could not show that entries are left.
    """
    if type(command) in SEEDED:
        command = command._replace(seed=new_seed(registry))
    if type(command) not in COUNTED:
        return command
    share = WRITE_ITEMS_MAX // among or 1
    if type(command) is XReadGroup:
        return _bounded_read(command, among)
    if type(command) is XAutoClaim:
        return command._replace(limit=min(command.limit, share))
    command = with_node_size(registry, command)
    trim = command.trim
    if trim is None or trim.references == "keepref":
        return command
    if type(command) is XTrim and not trim.is_approximate:
        return command
    limit = min(trim.limit or share, share, limits.ADD_TRIMS_MAX if type(command) is XAdd else share)
    return command._replace(trim=one_by_one(trim, limit))  # even with `~`, as in Redis 8.6


def _bounded_read(command: XReadGroup, among: int) -> XReadGroup:
    """Returns the read without BLOCK. With CLAIM it takes one step, so its COUNT fits its share of an operation."""
    group, consumer, keys, afters, limit, _, no_ack, claim_ms = command
    if claim_ms is not None:
        most = WRITE_ITEMS_MAX // among or 1
        limit = min(limit or most, most)
    return tuple.__new__(XReadGroup, (group, consumer, keys, afters, limit, None, no_ack, claim_ms))


def steps_of(items: Sequence[Made]) -> list[Sequence[Made]]:
    """Splits the items into slices of STEP_WORK, one for each step of a task."""
    size = limits.STEP_WORK
    return [items] if len(items) <= size else [items[at : at + size] for at in range(0, len(items), size)]


def parts_of(command: Any, field: str, size: int = WRITE_ITEMS_MAX) -> list[Any]:
    """Splits a command into copies, each with some of the items of `field`."""
    items = getattr(command, field)
    return [command._replace(**{field: items[at : at + size]}) for at in range(0, len(items), size)]


def by_shard(session: Session, command: Any) -> dict[int, Any]:
    """Returns each shard's part of a command: the same command with only that shard's keys, in their order."""
    keys = keys_of(command)
    if len(keys) == 1 or (keys and len(session.backend.view.shards) == 1):
        return {session.backend.shard_of(keys[0]): command}
    positions: dict[int, list[int]] = {}
    for at, key in enumerate(keys):
        positions.setdefault(session.backend.shard_of(key), []).append(at)
    fields = [name for name in ("keys", "channels", "after", "values") if name in command._fields]
    if len(positions) == 1 or not fields:
        return dict.fromkeys(positions, command)
    found = {
        shard: command._replace(**{name: tuple([getattr(command, name)[at] for at in some]) for name in fields})
        for shard, some in positions.items()
    }
    return {shard: part._replace(is_part=True) if isinstance(part, MGet) else part for shard, part in found.items()}


def put_together(command: Any, replies: list[Reply]) -> Reply:
    """Makes one reply from the replies to the parts of `by_shard`. If some are errors, the first error is the reply."""
    for reply in replies:
        if type(reply) is ErrorReply:
            return reply
    if len(replies) > 1 and isinstance(replies[0], int):
        return joined(replies)
    if len(replies) > 1 and any(isinstance(reply, Pairs) for reply in replies):
        keys = keys_of(command)
        if isinstance(command, MGet):
            values = {key: value for reply in replies if isinstance(reply, Pairs) for key, value in reply.items}
            return [values[key] for key in keys]
        order = {key: at for at, key in reversed(list(enumerate(keys)))}
        items = [item for reply in replies if isinstance(reply, Pairs) for item in reply.items]
        return Pairs(tuple(sorted(items, key=lambda item: order[item[0]])))
    return replies[0]


def joined(replies: list[Reply]) -> Reply:
    """Returns the replies as one: lists are concatenated, and counts are added."""
    if all(type(reply) is list for reply in replies):
        return [item for reply in replies if isinstance(reply, list) for item in reply]
    return sum(reply for reply in replies if isinstance(reply, int))


def together(parts: dict[int, Command], combine: Callable[[list[Reply]], Reply] = lambda _: OK) -> Plan:
    """Writes each part to its shard. They commit separately: none waits for another."""
    results = yield parts
    return first_error(results) or combine(list(results))


# --- what a node checks before any part of a transaction or script is proposed ----------------------------------------

# The shard checks the rest. Several shards have no common log in which to decide. So the node asks its own replicas
# whether each part would be admitted (state/admission.py). From then on, a lack of memory must not refuse one part
# while another is done.

# Without special rules, no other command is refused here.
_CHECKED = frozenset((Answered, *(kind for kind, facts in FACTS.items() if facts.one_shard)))


def is_across_shards(backend: Backend, command: Command) -> bool:
    """True if the command needs its keys in one shard, and they are in several."""
    return needs_one_shard(command) and len(set(map(backend.shard_of, keys_of(command)))) > 1


def first_refusal(backend: Backend, commands: Iterable[Command]) -> ErrorReply | None:
    """Returns why one of the commands is refused whatever the keys hold: for its size, by a rule, or for its shards."""
    if not backend.view.has_special_rules:
        commands = (one for one in commands if type(one) in _CHECKED)
    for command in commands:
        if isinstance(command, Answered) and command.is_over_limit:
            assert isinstance(command.reply, ErrorReply)
            return command.reply
        if is_across_shards(backend, command):
            return CROSS_SHARD
        if isinstance(error := ack_of(command, backend.view.rule_of), ErrorReply):
            return error
    return None


def foreseen_refusal(
    session: Session, parts: Iterable[tuple[int, Transaction]], work_max: int | None = None
) -> Task[ErrorReply | None]:
    """Returns why a shard would refuse its part, by this node's replica. See `refusal_of` for `work_max`."""
    machines = partial(machines_of, session.registry)
    for shard, command in parts:
        space = machines()[shard].keyspace
        too_new = refusal_at(space.level, command) if space.level < LEVEL else None
        if too_new is not None:
            return error_reply(too_new)
        if _is_short(command):
            steps = refusal_of(space, command, work_max)
        else:
            steps = rehearse(space, command, _rehearsed_steps(command), work_max)
        error = yield from _until_replaced(session, shard, steps)
        if isinstance(error, ErrorReply):
            return error
    return None


def are_replies_too_large(session: Session, parts: Sequence[tuple[int, Transaction]], work_max: int) -> Task[bool]:
    """True if the replies to the parts of several shards would not fit into one, by this node's replicas."""
    machines = partial(machines_of, session.registry)
    returning = [(shard, part) for shard, part in parts if may_return_data(part.commands)]
    if len(returning) < 2:
        return False
    share = limits.OUTBOX_REPLIES_BYTES_MAX // len(returning)

    def may_exceed_share(shard: int, part: Transaction) -> bool:
        is_long = len(part.commands) > limits.STEPPED_FROM_WORK  # the proof would take one long step
        return is_long or may_reply_too_much(machines()[shard].keyspace, part.commands, work_max, share)

    if not any(may_exceed_share(shard, part) for shard, part in returning):
        return False
    sizes = [0]
    for shard, part in returning:
        space = machines()[shard].keyspace
        head = part._replace(ignores_memory=True, earlier_reply_bytes=sizes[-1])
        steps = rehearse(space, head, _rehearsed_steps(part), work_max, reply_sizes=sizes)
        if (yield from _until_replaced(session, shard, steps)) is REPLY_TOO_LARGE:
            return True
    return False


def _is_short(transaction: Transaction) -> bool:
    """True if a dry run of the transaction may copy all its keys in one step."""
    queued = transaction.commands
    return len(queued) <= limits.STEP_WORK and not any(map(is_long_del, queued))


def is_long_del(command: Command) -> bool:
    return type(command) is Del and len(command.keys) > WRITE_ITEMS_MAX


def _rehearsed_steps(transaction: Transaction) -> list[Transaction]:
    """Splits a transaction for a dry run. A long DEL takes several steps, unless its result is to be compared."""
    steps: list[Sequence[Command]] = []
    for some in steps_of(transaction.commands):
        if transaction.expected or Del not in map(type, some):
            steps.append(some)
            continue
        for is_long, run in groupby(some, is_long_del):
            if is_long:
                steps += [[piece] for command in run for piece in parts_of(command, "keys")]
            else:
                steps.append(list(run))
    return [Transaction((), tuple(step)) for step in steps]


def _until_replaced(session: Session, shard: int, steps: Lookups[Reply]) -> Task[Reply]:
    """Runs `steps`, a dry run of writes on the local replica, and returns the error that they would get, or None.

    It stops with None if a snapshot replaces the shard's state.
    """
    space = keyspace_of(session.registry, shard)
    refusal: Reply = None
    try:
        while keyspace_of(session.registry, shard) is space:
            next(steps)
            yield limits.TURN_BUDGET_US
    except StopIteration as end:
        refusal = end.value
    return refusal
