"""Commands in parts: those with keys of several shards, and writes with very many keys or ids.

Each part of such a long write is an operation of the log, and waits for the one before it.

An operation is applied at once, on every node: 60,000 keys that are deleted would be 0.2 s in which nobody is served.
So such a command is not atomic, and neither is a DEL of several shards. Nothing behind it on its connection begins
before it is done. In a transaction it stays whole.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from xxhash import xxh3_64_intdigest

from riverbus.commands import FACTS, Command, MGet, Pairs, keys_of
from riverbus.core.local.state import machine_of
from riverbus.core.ports.writes import first_error
from riverbus.core.sessions.writing import Plan, with_node_size
from riverbus.core.state.keys.estimate import BOUND, Estimate
from riverbus.limits import WRITE_ITEMS_MAX
from riverbus.messages import OK, BusError, ErrorReply, Reply

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session

LOOKUP_US = 5  # to look up a stored entry for a bound, and again when the write is weighed
SEEDED = frozenset(kind for kind in FACTS if hasattr(kind, "seed"))


def new_seed(session: Session) -> int:
    """A random number. A command carries it, so that a rehearsal and all replicas pick the same."""
    session.registry.seeds += 1
    return xxh3_64_intdigest(b"%d %d %d" % (session.backend.wall_ms(), session.id, session.registry.seeds)) >> 1


def new_estimate(session: Session) -> Estimate:
    """For a transaction or a script."""
    return Estimate(lambda name: machine_of(session.registry, name).keyspace, session.backend.wall_ms())


def bounded(session: Session, command: Any, among: int = 1) -> Any:
    """The command with its seed, and cut down to its share of an operation that has `among` such commands."""
    if type(command) in SEEDED:
        command = command._replace(seed=new_seed(session))
    if (bound := BOUND.get(type(command))) is None:
        return command
    registry, command = session.registry, with_node_size(session, command)
    command, looked_up = bound(
        lambda name: machine_of(registry, name).keyspace, command, among, session.backend.wall_ms
    )
    if looked_up:
        registry.queue.spend(LOOKUP_US * looked_up)
    return command


def parts_of(command: Any, field: str, size: int = WRITE_ITEMS_MAX) -> list[Any]:
    """Splits a command into copies, each with some of the items of `field`."""
    items = getattr(command, field)
    return [command._replace(**{field: items[at : at + size]}) for at in range(0, len(items), size)]


def by_shard(session: Session, command: Any) -> dict[int, Any]:
    """Each shard's part of a command: the same command with only that shard's keys, in their order."""
    keys = keys_of(command)
    if len(keys) == 1:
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
    """Counts are added, lists joined."""
    if all(type(reply) is list for reply in replies):
        return [item for reply in replies if isinstance(reply, list) for item in reply]
    return sum(reply for reply in replies if isinstance(reply, int))


def together(parts: dict[int, Command], combine: Callable[[list[Reply]], Reply] = lambda _: OK) -> Plan:
    """Writes each part to its shard. They commit separately: none waits for another."""
    results = yield parts
    return first_error(results) or combine(list(results))


def in_turn(parts: Iterable[tuple[int, Command]], until_below: int = 0) -> Plan:
    """Writes one part after the other, each to its shard. An error ends it, and so does a count below `until_below`."""
    replies: list[Reply] = []
    for shard, part in parts:
        [result] = yield {shard: part}
        if isinstance(result, BusError | ErrorReply):
            return result
        replies.append(result)
        if isinstance(result, int) and result < until_below:
            break
    return joined(replies)
