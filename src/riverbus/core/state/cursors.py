"""Stores the offsets of a shard's durable subscribers, replicated so that a subscriber can resume at any node.

A *cursor* is the stored offset for one combination of user, durable name and subscription target. Each connection
reports its own progress, and the cursor keeps the furthest offset reported. Because the offset never moves backward, a
report cannot cause redelivery, even if the report is late, is repeated, or comes from a dead connection whose node has
not yet noticed the failure.

Below format version DATABASES_AND_SCRIPTS, a cursor instead stores one offset per connection, identified by the
connection's token. A connection that opens such a cursor starts at the earliest offset, and the other offsets are
discarded.

A cursor expires `keep_ms` after its last report, measured by the timestamps of log entries. If a limit on cursors is
exceeded, the tenant that holds the most of that limit loses cursors. A cursor belongs to the tenant of its target.
Within the tenant, the user whose cursors occupy the most memory loses the least recently used cursors.
`Cursors.dropped` counts these evictions.

A subscriber that returns after losing its cursor must learn that it missed messages. Since format version
LAPSED_CURSORS, an expired or evicted cursor therefore leaves its message ID behind, stored under a digest of the
cursor's names, and the subscriber receives a gap notification. The ID is kept until the subscriber reports a later
offset, which proves that the notification arrived.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import reduce
from hashlib import blake2b
from typing import NamedTuple

import msgspec

from riverbus.commands import DurableCursor, DurableOffset, DurableOpen, DurableSave, DurableTarget, earlier, further
from riverbus.core.loop.steps import Task, whole
from riverbus.core.model.levels import DATABASES_AND_SCRIPTS, LAPSED_CURSORS
from riverbus.core.model.tenants import NO_APPS, OUTSIDE
from riverbus.core.state.table_shares import MOVED_ROW_US, Handover
from riverbus.limits import (
    DURABLE_BYTES_MAX,
    DURABLE_CONNECTIONS_MAX,
    DURABLE_CURSORS_MAX,
    DURABLE_CURSORS_PER_NAME_MAX,
    DURABLE_LAPSED_MAX,
    DURABLE_NAMES_MAX,
)
from riverbus.messages import MessageId

NAME_COST, CURSOR_COST, OFFSET_COST, EXACT_COST = 300, 300, 200, 150
SWEEP_NAMES = 4  # names that each write checks for expired cursors, the longest untouched ones

Owner = tuple[bytes, bytes]  # user, name


class UserCursors(msgspec.Struct):
    """The cursors that one user has in one tenant: their memory, their number, and their owners.

    The longest untouched owner comes first.
    """

    memory: int = 0
    count: int = 0
    owners: dict[Owner, None] = {}


class Lapse(NamedTuple):
    """What an expired or evicted cursor leaves behind, as a snapshot has it."""

    digest: bytes
    id: MessageId
    app: str = OUTSIDE


class Cursor(msgspec.Struct, gc=False, frozen=True):
    """The stored position of a durable subscriber in one target, with its time of expiry.

    `offsets` has one offset, under the token of the connection that opened the cursor last. Only that may delete it.
    Below level DATABASES_AND_SCRIPTS there is an offset for each token, and the token that saved last comes last.
    """

    expire_ms: int
    offsets: Mapping[int, DurableOffset]

    @property
    def memory(self) -> int:
        names = sum(EXACT_COST + len(name) for offset in self.offsets.values() for name, _ in offset.exact)
        return CURSOR_COST + OFFSET_COST * len(self.offsets) + names


class FrozenCursor(NamedTuple):
    """A cursor in a snapshot, whose records have several."""

    user: bytes
    durable: bytes
    target: DurableTarget
    expire_ms: int
    offsets: tuple[tuple[int, DurableOffset], ...]


class Cursors:
    """The cursors of a shard's durable subscribers.

    `memory` is what all cursors take. `dropped` counts those that were given up because of a limit.
    """

    def __init__(self) -> None:
        self.names: dict[Owner, dict[DurableTarget, Cursor]] = {}  # in both, the longest untouched comes first
        self._tenants = NO_APPS
        self._users: dict[str, dict[bytes, UserCursors]] = {}  # by tenant and user
        self._apps_of: dict[Owner, dict[str, int]] = {}  # the number of each owner's cursors, by tenant
        self.lapsed = dict[bytes, Lapse]()  # by `_digest`, the oldest first; outside of `memory`
        self._lapses_of: dict[str, OrderedDict[bytes, None]] = {}  # the same digests, by tenant
        self.count = 0
        self.dropped = 0
        self.forgotten = 0  # lapses that made room for newer ones; not replicated
        self.memory = 0

    def open(
        self, command: DurableOpen, time_ms: int, level: int, now: Callable[[DurableTarget], DurableOffset]
    ) -> list[object]:
        """Opens a subscriber's cursors, and returns for each target where it resumes (see DurableOpen).

        `now` gives the offset of a subscriber that has received everything.
        """
        owner = (command.user, command.durable)
        replies: list[object] = []
        for target in command.targets:
            offsets = self._offsets(owner, target, time_ms)
            has_expired = not offsets and target in self.names.get(owner, ())
            if has_expired:
                self._note_lapse(owner, target, level)
            offset = reduce(earlier, offsets.values()) if offsets else now(target)
            self._put(owner, target, Cursor(time_ms + command.keep_ms, {command.token: offset}))
            self._trim_name(owner, level)
            reply: list[object] = [offset, bool(offsets)]
            if (lapse := self.lapsed.get(_digest(owner, target))) is not None:
                reply.append(lapse.id)
            replies.append(reply)
        self._tidy(time_ms, level)
        return replies

    def save(self, command: DurableSave, time_ms: int, level: int) -> int:
        """Stores the reported offsets, and returns how many cursors the shard has."""
        for cursor in command.cursors:
            self._save(cursor, time_ms, level)
        self._tidy(time_ms, level)
        return self.count

    def _save(self, command: DurableCursor, time_ms: int, level: int) -> None:
        """Stores one reported offset. A report without an offset deletes the cursor."""
        user, durable, token, keep_ms, target, offset = command
        owner = (user, durable)
        has_one_offset = level >= DATABASES_AND_SCRIPTS
        if self.lapsed:
            self._maybe_forget_lapse(_digest(owner, target), offset)
        if offset is None:
            cursor = self.names.get(owner, {}).get(target)
            if cursor is not None and (token in cursor.offsets or not has_one_offset):
                self._remove(owner, target)
            return
        offsets = dict(self._offsets(owner, target, time_ms))
        if has_one_offset:
            offsets = {next(iter(offsets), token): reduce(further, offsets.values(), offset)}
        else:
            offsets.pop(token, None)
            offsets[token] = offset
        if len(offsets) > DURABLE_CONNECTIONS_MAX:
            del offsets[next(iter(offsets))]
            self.dropped += 1
        self._put(owner, target, Cursor(time_ms + keep_ms, offsets))
        self._trim_name(owner, level)

    def _offsets(self, owner: Owner, target: DurableTarget, time_ms: int) -> Mapping[int, DurableOffset]:
        """Returns a cursor's offsets by token, or none if it is missing or has expired."""
        cursor = self.names.get(owner, {}).get(target)
        return cursor.offsets if cursor is not None and cursor.expire_ms > time_ms else {}

    def postpone(self, pause_ms: int) -> None:
        """Lets all cursors expire later: the shard stood still for so long, and nobody could save a cursor."""
        for held in self.names.values():
            for target, cursor in held.items():
                held[target] = Cursor(cursor.expire_ms + pause_ms, cursor.offsets)

    # --- cursors that have lapsed -------------------------------------------------------------------------------------

    def _lapse(self, owner: Owner, target: DurableTarget, level: int) -> None:
        """Removes an expired or evicted cursor, and notes its id so that its subscriber gets a gap on return."""
        self._note_lapse(owner, target, level)
        self._remove(owner, target)

    def _note_lapse(self, owner: Owner, target: DurableTarget, level: int) -> None:
        """Remembers the id at which a cursor expires or is evicted, to report a gap when its subscriber returns.

        An earlier id stays if its gap is still to be reported.
        """
        if level < LAPSED_CURSORS:
            return
        offsets = self.names[owner][target].offsets.values()
        app = self._tenants.owner_of(target.name)
        self.add_lapses([Lapse(_digest(owner, target), min(offset.id for offset in offsets), app)])
        if len(self.lapsed) > DURABLE_LAPSED_MAX:
            _, largest = max((len(digests), app) for app, digests in self._lapses_of.items())
            self._forget_lapse(next(iter(self._lapses_of[largest])))
            self.forgotten += 1

    def add_lapses(self, lapses: Iterable[Lapse]) -> None:
        """Adds the newest lapses, except for cursors that already have one."""
        for lapse in lapses:
            if self.lapsed.setdefault(lapse.digest, lapse) is lapse:
                self._lapses_of.setdefault(lapse.app, OrderedDict())[lapse.digest] = None

    def _forget_lapse(self, digest: bytes) -> None:
        app = self.lapsed.pop(digest).app
        del self._lapses_of[app][digest]
        if not self._lapses_of[app]:
            del self._lapses_of[app]

    def _maybe_forget_lapse(self, digest: bytes, reported: DurableOffset | None) -> None:
        """Forgets the id kept of an expired or evicted cursor, once its subscriber is past it or has unsubscribed."""
        if digest in self.lapsed and (reported is None or reported.id > self.lapsed[digest].id):
            self._forget_lapse(digest)

    # --- the table ----------------------------------------------------------------------------------------------------

    def _put(self, owner: Owner, target: DurableTarget, cursor: Cursor) -> None:
        """Stores a cursor, charges its user for the memory, and makes it and its owner the last to be evicted."""
        if owner not in self.names:
            self.names[owner] = {}
            self.memory += _name_memory(owner)
        elif owner != next(reversed(self.names)):
            self.names[owner] = self.names.pop(owner)
            for app in self._apps_of[owner]:
                owners = self._users[app][owner[0]].owners
                owners[owner] = owners.pop(owner)
        held = self.names[owner]
        old = held.pop(target, None)
        held[target] = cursor
        growth = cursor.memory + (len(target.name) if old is None else -old.memory)
        self.count += old is None
        self.memory += growth
        self._charge(owner, target, int(old is None), growth)

    def _trim_name(self, owner: Owner, level: int) -> None:
        """Evicts the longest untouched cursor of a name that has too many."""
        held = self.names[owner]
        if len(held) > DURABLE_CURSORS_PER_NAME_MAX:
            self.dropped += 1
            self._lapse(owner, next(iter(held)), level)

    def _remove(self, owner: Owner, target: DurableTarget) -> None:
        held = self.names[owner]
        size = held.pop(target).memory + len(target.name)
        self.count -= 1
        self.memory -= size
        self._charge(owner, target, -1, -size)
        if not held:
            del self.names[owner], self._apps_of[owner]
            self.memory -= _name_memory(owner)

    def _charge(self, owner: Owner, target: DurableTarget, count: int, size: int) -> None:
        """Charges so many more cursors and bytes to the owner's user in the target's tenant.

        The memory of the owner's name counts in each tenant in which the owner has cursors.
        """
        app = self._tenants.owner_of(target.name)
        users = self._users.setdefault(app, {})
        if (user := users.get(owner[0])) is None:
            user = users[owner[0]] = UserCursors()
        user.count += count
        user.memory += size
        if not count:
            return
        if owner not in user.owners:
            user.owners[owner] = None
            user.memory += _name_memory(owner)
        apps = self._apps_of.setdefault(owner, {})
        if left := apps.pop(app, 0) + count:
            apps[app] = left
            return
        del user.owners[owner]
        user.memory -= _name_memory(owner)
        if not user.owners:
            del users[owner[0]]
            if not users:
                del self._users[app]

    def hand_over(self, handover: Handover) -> Task[None]:
        """Charges the cursors to their new tenants."""
        before, after = self._tenants, handover.after.tenants
        self._tenants = after
        if not handover.concerns(self._users.__contains__):
            return
        for held in self.names.values():
            yield len(held)
            if any(before.owner_of(target.name) != after.owner_of(target.name) for target in held):
                yield from self._charge_all()
                return

    def _charge_all(self) -> Task[None]:
        self._users, self._apps_of = {}, {}
        for owner, held in self.names.items():
            for target, cursor in held.items():
                self._charge(owner, target, 1, cursor.memory + len(target.name))
                yield MOVED_ROW_US

    def _tidy(self, time_ms: int, level: int) -> None:
        """Removes expired cursors, and evicts from the largest tenant's largest user while there are too many."""
        names = self.names
        for owner in [name for name, _ in zip(names, range(SWEEP_NAMES), strict=False)]:
            held = names[owner]
            for target in [target for target, cursor in held.items() if cursor.expire_ms <= time_ms]:
                self._lapse(owner, target, level)
        while names and (measure := self._exceeded_measure()) is not None:
            _, app = max((sum(map(measure, users.values())), app) for app, users in self._users.items())
            _, largest = max((user.memory, name) for name, user in self._users[app].items())
            owner = next(iter(self._users[app][largest].owners))
            self.dropped += 1
            self._lapse(owner, next(it for it in names[owner] if self._tenants.owner_of(it.name) == app), level)

    def _exceeded_measure(self) -> Callable[[UserCursors], int] | None:
        """If a limit is exceeded, returns a function that tells how much of that limit a user holds."""
        if len(self.names) > DURABLE_NAMES_MAX:
            return lambda user: len(user.owners)
        if self.count > DURABLE_CURSORS_MAX:
            return lambda user: user.count
        return (lambda user: user.memory) if self.memory > DURABLE_BYTES_MAX else None

    # --- snapshots ----------------------------------------------------------------------------------------------------

    def frozen(self) -> list[tuple[Owner, list[tuple[DurableTarget, Cursor]]]]:
        return [(owner, list(held.items())) for owner, held in self.names.items()]

    def restore(self, frozen: Sequence[FrozenCursor]) -> None:
        """Takes cursors from a snapshot, in their order. Raises ValueError."""
        for user, durable, target, expire_ms, offsets in frozen:
            cursor = self.names.get((user, durable), {}).get(target)
            before = {} if cursor is None else cursor.offsets  # one with several offsets may come in parts
            if not offsets or any(token in before for token, _ in offsets):
                raise ValueError(f"an offset of {durable!r} is there twice, or there is none")
            self._put((user, durable), target, Cursor(expire_ms, {**before, **dict(offsets)}))
            if len(self.names[user, durable]) > DURABLE_CURSORS_PER_NAME_MAX:
                raise ValueError(f"{durable!r} has too many cursors")

    def invariants(self) -> None:
        memory = 0
        for owner, held in self.names.items():
            assert 0 < len(held) <= DURABLE_CURSORS_PER_NAME_MAX
            memory += _name_memory(owner)
            for target, cursor in held.items():
                assert 0 < len(cursor.offsets) <= DURABLE_CONNECTIONS_MAX
                memory += cursor.memory + len(target.name)
        assert memory == self.memory
        recounted = Cursors()
        recounted.names, recounted._tenants = self.names, self._tenants
        whole(recounted._charge_all())
        assert (self._users, self._apps_of) == (recounted._users, recounted._apps_of)
        for app, users in self._users.items():
            assert all(list(user.owners) == list(recounted._users[app][name].owners) for name, user in users.items())
        assert self.count == sum(map(len, self.names.values())) <= DURABLE_CURSORS_MAX
        assert self._exceeded_measure() is None
        assert sum(map(len, self._lapses_of.values())) == len(self.lapsed) <= DURABLE_LAPSED_MAX


def _name_memory(owner: Owner) -> int:
    return NAME_COST + sum(map(len, owner))


def _digest(owner: Owner, target: DurableTarget) -> bytes:
    return blake2b(msgspec.msgpack.encode((owner, target)), digest_size=12).digest()
