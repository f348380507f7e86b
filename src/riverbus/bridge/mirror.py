"""The bridge: what is published to channels on one side is published on the other as well, both ways, once.

A message that is the echo of a copy goes no further (echoes.py). Any other one is news, and its copy becomes due on the
other side. Only the holder of the lock publishes copies (lock.py). A second bridge hears everything too and keeps what
is due, so it loses nothing when it takes over.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container
from contextlib import suppress
from dataclasses import replace
from time import monotonic
from typing import Any, NamedTuple

from riverbus.bridge.lock import RENEW_S, STALE_S, Lock
from riverbus.bridge.redis_clients import BRIDGES, RedisClients, RedisServers, bridges, count_listened
from riverbus.bridge.sides import RedisSide, RiverbusSide
from riverbus.bridge.streams import Streams
from riverbus.bridge.verdict import Direction, Results, name_as_text
from riverbus.client.address import Address
from riverbus.client.bus import Bus
from riverbus.client.commander import ONCE_S_MAX, Backoff
from riverbus.client.connection import Connection, encode_command
from riverbus.client.dialer import AnyNodeDialer, SocketDialer
from riverbus.client.globs import compile_glob
from riverbus.client.values import ConnectionLost, Refused
from riverbus.limits import BRIDGE_HELD_BYTES_MAX, BRIDGE_HELD_HIGH_BYTES, BRIDGE_HELD_LOW_BYTES
from riverbus.messages import BusError

# Servers publish these themselves. A copy would mislead the clients of the other side.
OF_SERVERS = (b"__keyspace@", b"__keyevent@", b"__sentinel__:", b"__redis__:", b"__riverbus__:")
GAP = b"__riverbus__:gap"  # docs/reference/protocol-extensions.md
FIRST_S = 10.0  # to reach each side for the first time
REDIS_SILENCE_S = 10.0  # a Redis that forks or runs a script may say nothing for seconds, and loses nothing by it
STANDBY_S = 30.0  # so long a waiting bridge keeps a copy for the case that the other one ends
HANDOVER_S = 0.5  # the last copies of a bridge that has just ended are heard within this time
FINISH_S = 2.0  # for each step of the end; the lock is renewed before each one
POLL_S = 0.01
CLIENTS_S = 10.0
CLIENTS_COST = 100  # CLIENT LIST may take a hundredth of Redis' time
SAMPLED_MAX = 256  # channels between two checks for shared names
SHARED_SHOWN_MAX = 5
RULES_S = 1.0  # a Riverbus that does not answer must not hold up the polls of Redis
# Why messages are missing.
GONE = "gaps: Riverbus had dropped messages before the bridge read them"
NO_ROOM = "dropped: Riverbus took no messages for too long"
UNHEARD = "published, and not seen again"
UNSENT = "not published before the bridge ended"

Unavailable = (ConnectionError, TimeoutError, ConnectionLost, BusError)


class Plan(NamedTuple):
    """What to mirror."""

    redis: Address
    riverbus: Address
    name: str  # shared by bridges that may replace each other
    channels: tuple[bytes, ...]  # patterns
    streams: tuple[bytes, ...]  # patterns, perhaps none
    database: int  # Redis' database; only the streams belong to one
    quiet_s: float  # Redis can go when nothing came from it for so long
    leaves_keys: bool = False  # Redis can go although it holds keys


class Mirror:
    def __init__(self, plan: Plan, location: str) -> None:
        """Makes both sides and the lock, and connects nothing yet. `location` says to people where this bridge runs."""
        own_name, patterns = f"{BRIDGES}{plan.name}", plan.channels
        silence_s = max(plan.redis.reply_timeout, REDIS_SILENCE_S)
        redis = replace(plan.redis, client_name=own_name, reply_timeout=silence_s)
        riverbus = replace(plan.riverbus, client_name=own_name)
        self._plan = plan
        self.results = results = Results(monotonic(), plan.quiet_s, plan.leaves_keys)
        self._bus = Bus(SocketDialer(riverbus), ONCE_S_MAX)
        self.redis = RedisSide(
            SocketDialer(redis), patterns, results.to_redis, self._on_redis_message, self._on_redis_connection
        )
        self.riverbus = RiverbusSide(
            SocketDialer(riverbus), patterns, results.to_riverbus, self._on_riverbus_message, self._bus
        )
        self.lock = Lock(SocketDialer(riverbus), plan.name, location)
        self._streams: Streams | None = None
        if plan.streams:
            dialers = SocketDialer(redis), AnyNodeDialer(riverbus)
            self._streams = Streams(dialers, plan.database, plan.streams, (results.to_redis, results.to_riverbus))
        self._streaming: asyncio.Task[None] | None = None  # while this bridge publishes
        self._servers = RedisServers(redis)
        self._clients = RedisClients(plan.quiet_s)
        self._shared = SharedNames(self._bus)
        self.started = asyncio.Event()  # it has published, or waits for another bridge
        self._change = asyncio.Event()
        self._is_stopping = False
        self._is_publishing = False
        self._has_published = False
        self._is_leaving = False  # news from Redis is left to the next bridge

    # --- what is heard ------------------------------------------------------------------------------------------------

    def _on_redis_message(self, channel: bytes, payload: bytes) -> None:
        if self._is_of_server(channel, payload, self.riverbus.direction):
            return
        now = monotonic()
        self._shared.on_message(channel)
        echo = self.redis.direction.echoes.recognise(channel, payload, self._is_publishing)
        if echo is not None:
            self.redis.direction.on_echo(echo, now)
            self._pace()
            return
        if self._is_leaving:
            return
        self.results.news_at = now
        direction = self.riverbus.direction
        if direction.echoes.bytes > BRIDGE_HELD_BYTES_MAX:
            direction.on_missing(channel, NO_ROOM)
        else:
            self.riverbus.send(direction.echoes.expect(channel, payload, now))

    def _on_riverbus_message(self, channel: bytes, payload: bytes) -> None:
        if self._is_of_server(channel, payload, self.redis.direction):
            return
        now = monotonic()
        echo = self.riverbus.direction.echoes.recognise(channel, payload, self._is_publishing)
        if echo is not None:
            self.riverbus.direction.on_echo(echo, now)
        else:
            self.redis.send(self.redis.direction.echoes.expect(channel, payload, now))
            self._pace()

    def _is_of_server(self, channel: bytes, payload: bytes, other: Direction) -> bool:
        if channel == GAP:  # the old side can be a Riverbus, too
            other.on_missing(payload.rsplit(b" ", 2)[0], GONE)
        return channel.startswith(OF_SERVERS)

    def _pace(self) -> None:
        """Pauses reading from Riverbus while too many bytes are due at Redis, and resumes it afterwards.

        Riverbus keeps what the bridge does not read. Redis would not.
        """
        connection = self.riverbus.connection
        if connection is not None:
            held = self.redis.direction.echoes.bytes
            if held > BRIDGE_HELD_HIGH_BYTES:
                connection.pause_reading()
            elif held < BRIDGE_HELD_LOW_BYTES:
                connection.resume_reading()

    # --- who publishes ------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Runs until `stop` is called. Raises BusError if a side can't be reached, or refuses the bridge."""
        tasks = [asyncio.create_task(self.redis.run())]
        try:
            await self.redis.wait(FIRST_S)
            is_first = await self._begin()
            tasks.append(asyncio.create_task(self.riverbus.run()))
            await self.riverbus.wait(FIRST_S)
            if not is_first:  # the other bridge publishes these, and their echoes may have passed
                self.riverbus.forget(self.riverbus.connected_at)
            tasks.append(asyncio.create_task(self._poll_clients()))
            while not self._is_stopping:
                self._change.clear()
                await self._check_lock()
                self._tidy()
                self.started.set()
                for task in (*tasks, self._streaming):
                    if task is not None and task.done():
                        task.result()  # it ends only by a mistake of this program
                if self.riverbus.failure is not None:
                    raise self.riverbus.failure
                with suppress(TimeoutError):
                    async with asyncio.timeout(RENEW_S):
                        await self._change.wait()
            await self._finish()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            self._pause()
            self.riverbus.cancel()
            self.lock.close()
            await self._bus.close()

    async def _begin(self) -> bool:
        """Find the name under which to hear Riverbus. False: another bridge is at work."""
        is_first, backoff, durable_name = True, Backoff(), f"durable:{BRIDGES}{self._plan.name}"
        with suppress(TimeoutError, Refused):  # the side's own attempt says what is wrong
            async with asyncio.timeout(FIRST_S):
                while not self.lock.heard_as:
                    try:
                        is_first = await self.lock.begin(f"{durable_name}:{self.lock.id}")
                    except Unavailable as error:
                        if isinstance(error, Refused):
                            raise
                        await backoff.wait()
        name = self.lock.heard_as = self.lock.heard_as or durable_name
        self.riverbus.dialer = SocketDialer(replace(self._plan.riverbus, client_name=name))
        return is_first

    async def wait_started(self) -> None:
        """Returns when a report says whether the channels and the streams are mirrored."""
        await self.started.wait()
        if self._streaming is not None and self._streams is not None:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._streams.attempted.wait(), FIRST_S)

    def stop(self) -> None:
        self._is_stopping = True
        self._change.set()

    def _on_redis_connection(self) -> None:
        """Wakes the bridge when its connection to Redis begins or ends. If it has ended, publishing pauses."""
        if self.redis.connection is None and self._is_publishing and not self._is_stopping:
            self.lock.deaf_since = self.redis.alive_at
            self._pause()
        self._change.set()

    async def _check_lock(self) -> None:
        """Takes or renews the lock, and starts or pauses publishing by the result.

        A bridge that can't hear Redis gives the lock to one that can.
        """
        try:
            async with asyncio.timeout(STALE_S - RENEW_S):
                if self.redis.connection is None:
                    await self.lock.release()
                    is_holder = False
                else:
                    is_holder = await self.lock.take()
        except Unavailable as error:
            if isinstance(error, Refused) and not self._has_published:
                raise ValueError(
                    f"Riverbus refuses the key {self.lock.key.decode()}: {error}. "
                    "The bridge's user must be allowed to write it"
                ) from None
            is_holder = self._is_publishing and not self.lock.is_stale
        connection = self.redis.connection
        if not is_holder or connection is None:
            self._pause()
        elif not self._is_publishing:
            await self._publish(connection)

    def _pause(self) -> None:
        self._is_publishing = self.redis.is_active = self.riverbus.is_active = False
        if self._streaming is not None:
            self._streaming.cancel()
            self._streaming = None

    async def _publish(self, connection: Connection) -> None:
        """This bridge has the lock, so it begins to publish what is due and all that follows."""
        before = self.lock.before
        if before is not None and before.age_s < HANDOVER_S:
            await asyncio.sleep(HANDOVER_S)
        await self._check_circles(connection)
        if self.redis.connection is not connection:
            return  # it was lost meanwhile: the lock is checked again
        now = monotonic()
        deaf_since = self.lock.deaf_since if before is None else before.deaf_since
        if deaf_since is not None and deaf_since < self.redis.connected_at:
            self.results.on_blind(deaf_since, self.redis.connected_at, now)
        self.lock.before = self.lock.deaf_since = None
        self._is_publishing = self._has_published = True
        self.redis.activate()
        self.riverbus.activate()
        if self._streams is not None:
            self._streaming = asyncio.create_task(self._streams.run())

    async def _check_circles(self, connection: Connection) -> None:
        """Raises ValueError if messages would go in circles. Without the rights to ask, nothing is known."""
        with suppress(*Unavailable):
            record = await connection.call(encode_command(b"GET", self.lock.key))
            self._clients.key_use.on_own_call(connection.node, "get")
            if self.lock.id.encode() in (record or b""):
                raise ValueError("both URLs refer to the same server: specify Redis first, then Riverbus")
        with suppress(*Unavailable):
            for name in sorted(await bridges(connection) - {self._plan.name}):
                if await self.lock.is_held(name):
                    raise ValueError(f"the bridge {name!r} already connects these servers: use --name {name}")

    def _tidy(self) -> None:
        now = monotonic()
        for side in (self.redis, self.riverbus):
            if self._is_publishing and side.connection is not None and not side.connection.is_paused:
                for copy in side.direction.echoes.give_up_lost(now, side.connected_at):
                    side.direction.on_missing(copy.channel, UNHEARD)
            elif self.lock.before is not None:
                side.forget(now - STANDBY_S)
        self.redis.send_waiting()
        self._pace()

    # --- what is said -------------------------------------------------------------------------------------------------

    def report(self) -> dict[str, Any]:
        streams = self._streams
        if streams is not None:
            self.results.news_at = max(self.results.news_at, streams.news_at)
        report = self.results.report(monotonic(), self._problems())
        report["stream_and_channel"] = list(map(name_as_text, self._shared.found))
        if streams is not None:
            report["streams"] = streams.report()
            report["is_clean"] = report["is_clean"] and not streams.refused
            report["redis_can_go"] = report["redis_can_go"] and streams.is_complete
        return report

    def _problems(self) -> list[str]:
        found = [
            f"not receiving from {side.title}: {side.problem}" for side in (self.redis, self.riverbus) if side.problem
        ]
        if self.riverbus.refusal:
            found.append(f"Riverbus is rejecting messages: {self.riverbus.refusal}")
        if self._streaming is not None and self._streams is not None and self._streams.problem:
            found.append(f"streams are not mirrored: {self._streams.problem}")
        if self._streams is not None:
            found += self._streams.unknowns()
        if not self._is_publishing and self.lock.before is not None:
            found.append(f"another bridge is running ({self.lock.before.location}): this bridge is on standby")
        return found

    async def _poll_clients(self) -> None:
        period_s = min(CLIENTS_S, max(POLL_S, self._plan.quiet_s))
        while True:
            cost_s = 0.0
            if (connection := self.redis.connection) is not None:
                survey = await self._servers.survey(connection)
                found, cost_s = self._clients.take(survey, monotonic()), survey.cost_s
                if not survey.clients:
                    found = found._replace(listened=await count_listened(connection, self._plan.channels))
                if found.keys and self._streams is not None:
                    found = found._replace(keys=max(0, found.keys - self._streams.count_at_redis))
                self.results.still_at_redis = found
                may_have_streams = not found.has_call_counts or any("xadd" in calls for calls in survey.calls.values())
                if self._streams is not None or may_have_streams:
                    await self._shared.check(connection, self._streams or ())
            await asyncio.sleep(max(period_s, min(3600.0, cost_s * CLIENTS_COST)))

    # --- the end ------------------------------------------------------------------------------------------------------

    async def _finish(self) -> None:
        """Publish what was heard until now, and let the next bridge go on from here.

        It will hear Riverbus from where this one ends, and take an echo that comes after that for news. So this one
        first passes on nothing more from Redis, and then hears Riverbus until no echo is due.
        """
        await self._check_lock()
        if self._is_publishing and self._streams is not None:
            await self._streams.finish(FINISH_S)
            await self._check_lock()
        if self._is_publishing:
            self._is_leaving, self.lock.deaf_since = True, self.redis.alive_at
            await _until(lambda: not self.riverbus.direction.echoes.due, FINISH_S)
            self._give_up(self.riverbus.direction)
            await self._check_lock()
            await self.riverbus.end(FINISH_S / 2)
            await _until(lambda: not self.redis.direction.echoes.due, FINISH_S)
            self._give_up(self.redis.direction)
        with suppress(*Unavailable):
            await self.lock.release()

    def _give_up(self, direction: Direction) -> None:
        for copy in direction.echoes.give_up_all():
            direction.on_missing(copy.channel, UNSENT if copy.accepted_at is None else UNHEARD)


async def _until(is_done: Callable[[], bool], timeout_s: float) -> None:
    for _ in range(int(timeout_s / POLL_S)):
        if is_done():
            return
        await asyncio.sleep(POLL_S)


class SharedNames:
    """Finds names that are both a stream and a channel at Redis, and would be one log at Riverbus.

    It samples the channels that the bridge hears. Without the right to TYPE, it knows only the streams that are
    mirrored.
    """

    def __init__(self, bus: Bus) -> None:
        self.found: list[bytes] = []
        self._bus = bus
        self._heard: set[bytes] = set()
        self._rules: list[dict[bytes, Any]] = []

    def on_message(self, channel: bytes) -> None:
        if len(self._heard) < SAMPLED_MAX:
            self._heard.add(channel)

    async def check(self, redis: Connection, mirrored: Container[bytes]) -> None:
        heard, self._heard = list(self._heard), set()
        asked = (redis.call(encode_command(b"TYPE", name)) for name in heard)
        types = await asyncio.gather(*asked, return_exceptions=True)
        names = {name for name, type_ in zip(heard, types, strict=True) if type_ == b"stream" or name in mirrored}
        if names or self.found:
            with suppress(BusError, TimeoutError):
                async with asyncio.timeout(RULES_S):
                    self._rules = await self._bus.execute("BUS.RULE", "LIST", is_read=True)
            self.found = sorted(self._sharing(names.union(self.found)))[:SHARED_SHOWN_MAX]

    def _sharing(self, names: set[bytes]) -> set[bytes]:
        """Returns the names that have no channel rule, or one that does not keep streams apart."""
        found: set[bytes] = set()
        for rule in self._rules:
            matching = set(filter(compile_glob(rule[b"pattern"]).fullmatch, names))
            names = names - matching
            if rule.get(b"streams") != b"apart":
                found |= matching
        return found | names
