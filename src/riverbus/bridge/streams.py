"""Mirrors streams both ways: history first, then new entries, under their own ids. Consumer groups come from Redis.

An entry's id shows what it is. The bridge remembers the ids that it has written until it reads them again. It begins
behind the newest entry that both sides have, so it keeps nothing on disk.

If both sides write to one stream, an entry may come too late for its id. It then gets a new one on the other side.
A group's offset follows the one at Redis until somebody reads the group at Riverbus. Entries that a side drops before
the bridge has read them are counted as missing (`Tally`).
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from time import monotonic
from typing import Any, NamedTuple

from riverbus.bridge.redis_clients import is_redis_cluster
from riverbus.bridge.verdict import Direction, name_as_text
from riverbus.client.commander import Backoff
from riverbus.client.connection import Connection, encode_command, reply_error
from riverbus.client.dialer import Dialer
from riverbus.client.history import is_too_large, smaller_count
from riverbus.client.values import ConnectionLost, Refused, id_from_bytes
from riverbus.messages import ID_MIN, OF_APP, BusError, MessageId

REDIS, RIVERBUS = SIDES = (0, 1)
READ_COUNT = 256  # entries of each stream that are read and copied together
BLOCK_MS = 500  # a new stream is read after this time
POLL_S = 1.0  # between two checks of trimmed history and at groups
SCAN_COST = 10  # the bridge looks for new streams during a tenth of its time at most
SCAN_COUNT = 1000
TOO_LATE = "equal or smaller"  # words of the error for an id that is not above the stream's last one
NO_SUCH_KEY = "no such key"
_NO_STREAM = {b"entries-added": 0, b"length": 0, b"last-generated-id": b"0-0"}
_SHOWN_BY = {b"STREAM": "the trimmed entries", b"GROUPS": "the consumer groups"}
OTHER_NODES = "streams at other nodes of a Redis Cluster are not mirrored"
TRIMMED = "trimmed or deleted before the bridge read them"
UNFINISHED = "the bridge ended before all entries were mirrored"

Entry = list[Any]  # id; then a list of names and values in turn


class _Added(NamedTuple):
    until: MessageId
    entries: int


class Tally:
    """Counts the entries of a stream that were trimmed or deleted before the bridge had read them.

    Ids don't show a gap. But XINFO STREAM says how many entries were ever added, up to which id. Once the bridge has
    read all that is left up to that id, the difference to its own count is known. It rises by each entry that was
    missed.

    It is for one side. `written` has the ids that the bridge has written there, and has not read again.
    """

    def __init__(self, written: set[bytes], read_until: bytes) -> None:
        self._written = written
        self._read = 0
        self._read_until = id_from_bytes(read_until)
        self._unread: int | None = None  # the difference; None until it is known once
        self._due: list[_Added] = []  # not compared yet: the oldest and the newest
        self._asked_after: _Added | None = None

    @property
    def is_settled(self) -> bool:
        return not self._due

    def on_info(self, added: int, length: int, last_id: bytes) -> int:
        """Takes the figures of an XINFO STREAM, and returns how many entries were missed.

        The figures must be newer than all entries that `on_read` has got.
        """
        if self._unread is None and self._read_until == ID_MIN:
            self._unread = added - length  # these were gone before the bridge came
        due = _Added(id_from_bytes(last_id), added)
        if due.until <= self._read_until:
            self._due.clear()
            return self._compare(due, self._read)
        self._due[1:] = [due]
        return 0

    def on_ask(self) -> bool:
        """Notes that an XREAD is sent.

        Returns True if `on_read` must be called even if that finds nothing. Only an XREAD sent after the XINFO shows
        that the rest is gone: an earlier one may still bring entries that XINFO no longer saw.
        """
        self._asked_after = self._due[-1] if self._due else None
        return bool(self._due)

    def on_read(self, ids: Sequence[bytes]) -> int:
        """Counts the ids that the last XREAD has found, perhaps none. Returns how many entries were missed."""
        before, missed = self._read, 0
        self._read += len(ids)
        if ids:
            self._read_until = id_from_bytes(ids[-1])
        elif self._asked_after is not None and self._asked_after in self._due:
            self._read_until = max(self._read_until, self._asked_after.until)
        while self._due and self._due[0].until <= self._read_until:
            due = self._due.pop(0)
            missed += self._compare(due, before + bisect_right(ids, due.until, key=id_from_bytes))
        return missed

    def _compare(self, added: _Added, read: int) -> int:
        own = {id_ for id_ in self._written if id_from_bytes(id_) <= added.until}  # the other side has these
        self._written -= own
        before, self._unread = self._unread, added.entries - read
        # The difference falls if the stream was deleted.
        return 0 if before is None else max(0, self._unread - before - len(own))


class Stream:
    """A stream that both sides have, or will have. Each pair is for REDIS and RIVERBUS."""

    def __init__(self, common: bytes) -> None:
        """Begins to read both sides after `common`, the newest id that both have."""
        # Held while entries are written, and while read ones are compared with those. Notified when some are copied.
        self.copied = asyncio.Condition()
        self.read = [common, common]  # the last id that was read
        self.written: tuple[set[bytes], set[bytes]] = (set(), set())  # by the bridge, and not read again yet
        self.first: list[bytes | None] = [None, None]  # the oldest id
        self.tallies = [Tally(written, common) for written in self.written]
        self.refusals: dict[tuple[int, bytes], str] = {}  # of the last XINFO, by side and subcommand
        self.are_groups_mirrored = False
        self.group_offsets: dict[bytes, bytes] = {}  # by group: the last offset that both sides had

    def may_move(self, group: Mapping[bytes, Any], offset: bytes) -> bool:
        """True if a group at Riverbus may get the offset that it has at Redis.

        A group without consumers may have been read by ones that were deleted since. So it goes back only from an
        offset that came from Redis.
        """
        current = group[b"last-delivered-id"]
        is_from_redis = current == self.group_offsets.get(group[b"name"])
        return not group[b"consumers"] and (is_from_redis or id_from_bytes(current) <= id_from_bytes(offset))


@dataclass(eq=False)
class Streams:
    _dialers: tuple[Dialer, Dialer]
    _database: int
    _globs: tuple[bytes, ...]
    _directions: tuple[Direction, Direction]  # they count the entries that their side will never get

    def __post_init__(self) -> None:
        self.mirrored = [0, 0]  # entries written to Redis and to Riverbus
        self.renumbered = 0
        self.count_at_redis = 0  # of the mirrored streams, at the last search
        self.refused: dict[bytes, str] = {}  # streams that are not mirrored, or not to their end, and why
        self.pending: dict[tuple[bytes, bytes], int] = {}  # by stream and group: not acknowledged at Redis
        self.problem = "not connected yet"
        self.attempted = asyncio.Event()  # the first attempt to connect has succeeded or failed
        self.news_at = float("-inf")  # when an entry came from Redis
        self._is_cluster = False
        self._over_quota: set[bytes] = set()  # refused streams that are tried again, as their apps may get room
        self._streams: dict[bytes, Stream] = {}
        self._servers: list[Connection] = []  # for commands that are answered at once

    async def run(self) -> None:
        """Runs until it is cancelled."""
        backoff = Backoff()
        while True:
            try:
                await self._mirror(backoff)
            except* (ConnectionError, ConnectionLost, BusError) as errors:
                self.problem = str(errors.exceptions[0])
                self.attempted.set()
            await backoff.wait()

    async def _mirror(self, backoff: Backoff) -> None:
        """Mirrors the streams until a connection fails."""
        opened: list[Connection] = []
        try:
            for dialer in self._dialers * 2:
                opened.append(await dialer.dial())
            for connection in (opened[REDIS], opened[REDIS + 2]):
                await connection.call(encode_command(b"SELECT", b"%d" % self._database))
            self._servers = opened[:2]
            self._is_cluster = await is_redis_cluster(opened[REDIS])
            await self._give_up_unreadable()
            await self._find()
            self.problem = ""
            self.attempted.set()
            backoff.reset()
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._follow(REDIS, opened[2]))
                tasks.create_task(self._follow(RIVERBUS, opened[3]))
                tasks.create_task(self._find_for_ever())
                tasks.create_task(self._poll_forever())
        finally:
            for connection in opened:
                connection.close("the streams are begun anew")

    def __contains__(self, key: object) -> bool:
        return key in self._streams

    def report(self) -> dict[str, Any]:
        return {
            "to_redis": self.mirrored[REDIS],
            "to_riverbus": self.mirrored[RIVERBUS],
            "renumbered": self.renumbered,
            "refused": [{"stream": name_as_text(key), "reason": why} for key, why in self.refused.items()],
            "pending_at_redis": [
                {"stream": name_as_text(key), "group": name_as_text(group), "entries": count}
                for (key, group), count in self.pending.items()
                if count
            ],
        }

    @property
    def is_complete(self) -> bool:
        """True if every stream is mirrored, with its groups."""
        return not (self.problem or self.refused) and all(each.are_groups_mirrored for each in self._streams.values())

    def unknowns(self) -> list[str]:
        """What the bridge can't see. Each kind of refusal is reported for one stream."""
        found = {
            (side, subcommand): f"{('Redis', 'Riverbus')[side]} refuses XINFO {subcommand.decode()}, so "
            f"{_SHOWN_BY[subcommand]} of {name_as_text(key)!r} are not known: {reason!r}"
            for key, stream in self._streams.items()
            for (side, subcommand), reason in stream.refusals.items()
        }
        return [*found.values(), *([OTHER_NODES] if self._is_cluster else [])]

    async def _call(self, side: int, *command: bytes) -> Any:
        return await self._servers[side].call(encode_command(*command))

    # --- which streams there are --------------------------------------------------------------------------------------

    async def _find_for_ever(self) -> None:
        while True:
            begun_at = monotonic()
            await self._find()
            await asyncio.sleep(max(POLL_S, (monotonic() - begun_at) * SCAN_COST))

    async def _find(self) -> None:
        found: tuple[set[bytes], set[bytes]] = (set(), set())
        for side in SIDES:
            for glob in self._globs:
                cursor = b"0"
                while True:
                    scan = (b"SCAN", cursor, b"MATCH", glob, b"COUNT", b"%d" % SCAN_COUNT, b"TYPE", b"stream")
                    cursor, keys = await self._call(side, *scan)
                    found[side].update(keys)
                    for key in keys:
                        if key not in self._streams and (key not in self.refused or key in self._over_quota):
                            await self._begin(key)
                    if cursor == b"0":
                        break
        self.count_at_redis = len(found[REDIS] & self._streams.keys())

    async def _give_up_unreadable(self) -> None:
        """Stops mirroring the streams that a side refuses to read.

        One XREAD reads all streams. So it fails for all if one of the keys has become a string.
        """
        for key in list(self._streams):
            try:
                for side in SIDES:
                    await self._call(side, b"XRANGE", key, b"-", b"+", b"COUNT", b"1")
            except Refused as error:
                self.refused[key] = str(error)
                del self._streams[key]

    async def _begin(self, key: bytes) -> None:
        try:
            stream = Stream(await self._common(key))
            await self._count(key, stream)
            self._streams.setdefault(key, stream)
        except Refused as error:  # the other side has a string of that name, or the bridge has no right to read it
            self.refused[key] = str(error)

    async def _common(self, key: bytes) -> bytes:
        """Id of the newest entry that both sides have. It is near the end, unless the bridge was away for long."""
        seen: tuple[set[tuple[bytes, int]], set[tuple[bytes, int]]] = (set(), set())
        ends: dict[int, bytes] = {REDIS: b"+", RIVERBUS: b"+"}  # only the sides that may have older entries
        count = 16
        while ends:
            for side, end in list(ends.items()):
                page = await self._page_before(side, key, end, count)
                # Each side may have given the same id to an entry of its own.
                seen[side].update((id_, hash(tuple(fields))) for id_, fields in page)
                if page:
                    ends[side] = b"(" + page[-1][0]
                else:
                    del ends[side]
            if both := seen[REDIS] & seen[RIVERBUS]:
                return max((id_ for id_, _ in both), key=id_from_bytes)
            if not all(seen):
                break
            count = min(count * 4, SCAN_COUNT)
        return b"0-0"

    async def _page_before(self, side: int, key: bytes, end: bytes, count: int) -> Any:
        """Reads `count` entries backwards from `end`, or fewer if they are too large for one reply."""
        while True:
            try:
                return await self._call(side, b"XREVRANGE", key, end, b"-", b"COUNT", b"%d" % count)
            except Refused as error:
                count = smaller_count(count, error)

    # --- entries ------------------------------------------------------------------------------------------------------

    async def _follow(self, source: int, reader: Connection) -> None:
        """Read new entries from one side for ever, and write them to the other."""
        while True:
            streams = dict(self._streams)
            if not streams:
                await asyncio.sleep(POLL_S)
                continue
            try:
                await self._read(source, reader, streams, READ_COUNT, b"BLOCK", b"%d" % BLOCK_MS)
            except Refused as error:
                if not is_too_large(error):
                    raise
                for key, stream in streams.items():
                    await self._read_alone(source, reader, key, stream)

    async def _read_alone(self, source: int, reader: Connection, key: bytes, stream: Stream) -> None:
        """Copies as many new entries of one stream as fit into a reply."""
        count = READ_COUNT
        while True:
            try:
                return await self._read(source, reader, {key: stream}, count)
            except Refused as error:
                count = smaller_count(count, error)

    async def _read(
        self, source: int, reader: Connection, streams: Mapping[bytes, Stream], count: int, *options: bytes
    ) -> None:
        """Sends one XREAD, and copies what it finds. Raises Refused only if that XREAD is refused."""
        offsets = [stream.read[source] for stream in streams.values()]
        due: dict[bytes, list[Entry]] = {key: [] for key in streams if streams[key].tallies[source].on_ask()}
        command = encode_command(b"XREAD", b"COUNT", b"%d" % count, *options, b"STREAMS", *streams, *offsets)
        found = await reader.call(command)
        for key, entries in (due | (found or {})).items():
            try:
                await self._copy(key, streams[key], source, entries)
            except BusError as error:
                if OF_APP in str(error):  # also within EXECABORT
                    self._over_quota.add(key)
                elif isinstance(error, Refused):
                    self._over_quota.discard(key)
                else:
                    raise
                self.refused[key] = str(error)
                self._streams.pop(key, None)
            else:
                if key in self._over_quota and key in self._streams and source == REDIS and entries:
                    self._over_quota.remove(key)
                    del self.refused[key]

    async def _copy(self, key: bytes, stream: Stream, source: int, entries: list[Entry]) -> None:
        target = 1 - source
        async with stream.copied:
            own = stream.written[source]
            if news := [entry for entry in entries if entry[0] not in own]:
                if source == REDIS:
                    self.news_at = monotonic()
                stream.written[target].update(await self._write(target, key, news))
                self.mirrored[target] += len(news)
            if ids := [id_ for id_, _ in entries]:
                own.difference_update(ids)
                stream.read[source] = ids[-1]
            if missed := stream.tallies[source].on_read(ids):
                self._directions[target].on_missing(key, TRIMMED, missed)
            stream.copied.notify_all()

    async def _write(self, side: int, key: bytes, entries: list[Entry]) -> list[bytes]:
        """Write entries together, so that they keep their order. Returns their ids on that side."""
        try:
            answers = await self._add(side, key, entries)
        except Refused:  # they may be too large for one transaction
            if len(entries) == 1:
                raise
            half = len(entries) // 2
            return [*await self._write(side, key, entries[:half]), *await self._write(side, key, entries[half:])]
        late = [entry for entry, answer in zip(entries, answers, strict=True) if isinstance(answer, Refused)]
        # After a lost connection the bridge writes entries again that may be there already.
        same = await asyncio.gather(*(self._call(side, b"XRANGE", key, id_, id_) for id_, _ in late))
        late = [entry for entry, found in zip(late, same, strict=True) if found != [entry]]
        if late:
            self.renumbered += len(late)
            answers += await self._add(side, key, [[b"*", fields] for _, fields in late])
        return [answer for answer in answers if isinstance(answer, bytes)]

    async def _add(self, side: int, key: bytes, entries: list[Entry]) -> list[Any]:
        """Adds entries to one side's stream in one transaction, and returns the id or the error of each.

        An entry that comes too late for its id is refused alone.
        """
        adding = [(b"XADD", key, id_, *fields) for id_, fields in entries]
        commands = [(b"MULTI",), *adding, (b"EXEC",)]
        # All are given to the connection now, so that no other command comes between them.
        *_, answers = await asyncio.gather(*[self._servers[side].call(encode_command(*each)) for each in commands])
        found = [reply_error(answer) if isinstance(answer, Exception) else answer for answer in answers]
        for answer in found:
            if isinstance(answer, Exception) and TOO_LATE not in str(answer):
                raise answer
        return found

    async def finish(self, timeout_s: float) -> None:
        """Mirror all entries that there are now. Streams for which the time is too short are named in `refused`."""
        if self.problem:
            self.refused[b"*"] = UNFINISHED
            return
        with suppress(ConnectionLost, BusError):
            await self._find()
        await asyncio.gather(*(self._finish(key, stream, timeout_s) for key, stream in self._streams.items()))

    async def _finish(self, key: bytes, stream: Stream, timeout_s: float) -> None:
        try:
            async with asyncio.timeout(timeout_s):
                await self._count(key, stream)
                ends = [await self._call(side, b"XREVRANGE", key, b"+", b"-", b"COUNT", b"1") for side in SIDES]
                async with stream.copied:
                    await stream.copied.wait_for(
                        lambda: all(
                            stream.tallies[side].is_settled
                            and (not end or id_from_bytes(stream.read[side]) >= id_from_bytes(end[0][0]))
                            for side, end in zip(SIDES, ends, strict=True)
                        )
                    )
        except TimeoutError, ConnectionLost, BusError:
            self.refused.setdefault(key, UNFINISHED)

    # --- trimmed history, and groups ----------------------------------------------------------------------------------

    async def _poll_forever(self) -> None:
        while True:
            for key, stream in list(self._streams.items()):
                await self._count(key, stream)
                await self._trim(key, stream)
                await self._move_groups(key, stream)
            await asyncio.sleep(POLL_S)

    async def _count(self, key: bytes, stream: Stream) -> None:
        """Ask both sides how many entries they have ever added. Redis 6 does not say that."""
        for side in SIDES:
            async with stream.copied:  # no entry that is newer than the answer may be counted before it
                info = await self._info(side, b"STREAM", key, stream, _NO_STREAM)
                if info is None or b"entries-added" not in info:
                    continue
                counts = info[b"entries-added"], info[b"length"], info[b"last-generated-id"]
                if missed := stream.tallies[side].on_info(*counts):
                    self._directions[1 - side].on_missing(key, TRIMMED, missed)
                stream.copied.notify_all()

    async def _trim(self, key: bytes, stream: Stream) -> None:
        """If one side has dropped its oldest entries, drop them on the other, but none that is not copied yet."""
        for side in SIDES:
            page = await self._call(side, b"XRANGE", key, b"-", b"+", b"COUNT", b"1")
            if not page:
                continue
            before, first = stream.first[side], page[0][0]
            if before is not None and id_from_bytes(first) > id_from_bytes(before):
                async with stream.copied:
                    if (read := id_from_bytes(stream.read[1 - side])) < id_from_bytes(first):
                        first = read.next().to_bytes()  # the next check goes on from there
                    await self._call(1 - side, b"XTRIM", key, b"MINID", first)
            stream.first[side] = first

    async def _move_groups(self, key: bytes, stream: Stream) -> None:
        answers = [await self._info(side, b"GROUPS", key, stream, []) for side in SIDES]
        if None in answers:
            stream.are_groups_mirrored = False
            return
        at_redis, at_riverbus = ({group[b"name"]: group for group in groups} for groups in answers)
        for name, group in at_redis.items():
            self.pending[key, name] = group[b"pending"]
            there = at_riverbus.get(name)
            offset = group[b"last-delivered-id"]
            if there is None:
                await self._call(RIVERBUS, b"XGROUP", b"CREATE", key, name, offset, b"MKSTREAM")
            elif not stream.may_move(there, offset):
                continue
            elif there[b"last-delivered-id"] != offset:
                await self._call(RIVERBUS, b"XGROUP", b"SETID", key, name, offset)
            stream.group_offsets[name] = offset
        stream.are_groups_mirrored = True

    async def _info(self, side: int, subcommand: bytes, key: bytes, stream: Stream, if_absent: object) -> Any:
        """The reply to XINFO, or `if_absent` if that side has no such stream yet. None if it is refused."""
        try:
            info = await self._call(side, b"XINFO", subcommand, key)
        except Refused as error:
            if NO_SUCH_KEY not in str(error):
                stream.refusals[side, subcommand] = str(error)
                return None
            info = if_absent
        stream.refusals.pop((side, subcommand), None)
        return info
