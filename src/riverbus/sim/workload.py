"""The simulated clients. They write the history that checkers.py judges.

Publishers send unique values, several at once, and change to another node if theirs is down or slow. Some retry what
was refused or not answered, and some hang up before the answer. Readers read a channel now and then, all of it or its
newest part, each time at another node. Followers use BUS.SUBSCRIBE ... SINCE and continue at another node from their
last id. Listeners use plain SUBSCRIBE. Followers and listeners sometimes stop reading, or vanish. The seed decides all
of it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import lru_cache
from random import Random

import hiredis

from riverbus.messages import ID_MIN, MessageId
from riverbus.sim.checkers import Event, Operation, Result
from riverbus.sim.clients import command
from riverbus.sim.cluster import SimCluster
from riverbus.sim.gateway import SimGateway
from riverbus.sim.reconnecting import Reconnecting
from riverbus.wire.redis.parsing import GAP_CHANNEL

_TAIL_COUNT = 30
_new = tuple.__new__  # makes an id, or an event, in half the time


@lru_cache(1 << 14)  # each id is met some ten times: by its publisher, its subscribers, and each read
def parse_id(text: bytes) -> MessageId:
    ms, seq = text.split(b"-")
    return _new(MessageId, (int(ms), int(seq)))


def value_of(payload: bytes) -> str:
    end = payload.find(b".")
    return (payload if end < 0 else payload[:end]).decode()


class Publisher(Reconnecting):
    """Publishes unique values to some channels, `in_flight` at once. It may ask for ids."""

    def __init__(
        self,
        world: SimCluster,
        name: str,
        channels: list[str],
        rate: float,
        stream: str | None = None,
        seeds: Random | None = None,
    ) -> None:
        swarm = world.swarm
        self._channels = channels
        self._stream = stream
        self._rate = rate
        self._burst = swarm.burst
        self._in_flight = swarm.in_flight
        self._size = swarm.payload_bytes
        self._has_keys = swarm.retries and swarm.has_keys and stream is None
        self._has_numbers = self._has_keys and swarm.has_numbers and int(name[-1]) % 2 == 0
        # Where windows are small, an id that only the acknowledgement carries decides whether a message may be gone.
        self._wants_all_ids = not swarm.window.is_unlimited or swarm.retries
        # With durability memory, replies keep their order. So one that waits for the log would hold back the early
        # ones.
        self._is_early = swarm.is_memory and name.endswith("0")
        self._count = 0
        self._waiting: deque[tuple[float, str, str]] = deque()
        self._again: deque[tuple[str, str]] = deque()
        self._answered_at = 0.0
        self.last_ok = -1.0
        super().__init__(world, name, seeds)
        world.clock.after(self.random.expovariate(rate), self._publish)
        if swarm.retries:
            world.clock.after(self.random.uniform(3.0, 15.0), self._eat_acks)

    @property
    def is_idle(self) -> bool:
        return not self._waiting

    @property
    def is_forwarded(self) -> bool:
        """A gateway leaves some of its commands to the home."""
        return self._stream is not None

    @property
    def must_stay(self) -> bool:
        return not self.is_forwarded

    def urge(self, since: float) -> None:
        """Publish now and then, whatever the rate is, until a publish that was sent after `since` is acknowledged."""
        if self.last_ok < since and not self.is_stopped:
            server = self.connection and self.connection.node
            if isinstance(server, SimGateway) and not server.can_have_home:  # all nodes that run are of an old release
                self.leave()
            if self.connection is not None and not self._waiting:
                self._count += 1
                channel = self._stream or self.random.choice(self._channels)
                self.send(self._command(channel, f"{self.name}:{self._count}"))
            self.world.clock.after(0.5, lambda: self.urge(since))

    def _publish(self) -> None:
        if self.is_stopped:
            return
        now = self.world.clock.now
        if self._waiting and now - self._waiting[0][0] > self.patience_s:
            self.leave()
        burst = 1
        if self.connection is not None and len(self._waiting) < self._in_flight:
            data = b""
            if self._again and self.random.random() < 0.5:
                data = self._command(*self._again.popleft())
            else:
                burst = self.random.randint(1, self._burst)
                channel = self._stream or self.random.choice(self._channels)
                goes_round = self._stream is None and burst % 4 == 0
                for _ in range(burst):
                    self._count += 1
                    if goes_round:
                        channel = self._channels[self._count % len(self._channels)]
                    data += self._command(channel, f"{self.name}:{self._count}")
            self.send(data)
        # The rate is that of messages, whatever the bursts.
        self.world.clock.after(self.random.expovariate(self._rate / burst), self._publish)

    def _command(self, channel: str, value: str) -> bytes:
        self._waiting.append((self.world.clock.now, channel, value))
        self.world.published += 1
        payload = value.encode().ljust(self._size, b".")
        if self._stream is not None:
            cap = (b"MAXLEN", b"~", b"1000000000") if self._count // 32 % 2 else ()
            return command(b"XADD", channel.encode(), *cap, b"*", b"message", payload)
        if self._has_numbers:
            producer, number = value.encode().rsplit(b":", 1)
            return command(b"BUS.PUBLISHRUN", channel.encode(), producer, number, payload)
        if self._has_keys:
            return command(b"BUS.PUBLISH", channel.encode(), payload, b"KEY", value.encode())
        is_plain = self._is_early or (self._count % 2 and not self._wants_all_ids)
        verb = b"PUBLISH" if is_plain else b"BUS.PUBLISH"
        return command(verb, channel.encode(), payload)

    def _eat_acks(self) -> None:
        """Open publishes are never answered. They are sent again at once, on another connection."""
        if self.is_stopped:
            return
        if self.connection is not None and self._waiting:
            self.leave()
        self.world.clock.after(self.random.uniform(3.0, 15.0), self._eat_acks)

    def on_connected(self) -> None:
        if self.is_stopped:
            return  # the final reads may be under way
        again = [self._again.popleft() for _ in range(min(len(self._again), self._in_flight))]
        if again and self.connection is not None:
            self.send(b"".join(self._command(*each) for each in again))

    def on_reply(self, reply: object) -> None:
        invoked, channel, value = self._waiting.popleft()
        if self._has_numbers and isinstance(reply, list):
            [reply] = reply
        match reply:
            case bytes():
                self._record(invoked, channel, value, "ok", parse_id(reply))
            case int():
                is_early = self.world.swarm.is_memory
                self._record(invoked, channel, value, "ok", None, is_early)
            case hiredis.ReplyError():
                is_unknown = str(reply).startswith("UNKNOWN")
                self._record(invoked, channel, value, "info" if is_unknown else "fail", None)
                self.world.refused += 1
                if self.connection is not None and not self.is_forwarded:
                    self.world.gateway_checker.on_refused(self.connection.node, value, invoked, str(reply))
                if self.world.swarm.retries:
                    self._again.append((channel, value))
            case _:
                raise AssertionError(f"a publish was answered with {reply!r}")
        # A publish that is held back for lack of room is answered in its turn. Some publishes of a connection are
        # always in time.
        self.check_reply(reply, invoked, is_forwarded=self.is_forwarded, not_before=self._answered_at)
        self._answered_at = self.world.clock.now

    def on_closed(self) -> None:
        for invoked, channel, value in self._waiting:
            self._record(invoked, channel, value, "info", None)
            if self.world.swarm.retries and not self.is_stopped:
                self._again.append((channel, value))
        self._waiting.clear()

    def _record(
        self, invoked: float, channel: str, value: str, result: Result, id_: MessageId | None, is_early: bool = False
    ) -> None:
        now = self.world.clock.now
        if result == "ok":
            self.world.acked += 1
            self.last_ok = invoked
        key = value if self._has_keys else None
        node = self.node_id
        event = (invoked, now, self.name, "publish", channel, value, result, id_, node, None, key, is_early)
        self.world.record(_new(Event, event))


class Listener(Reconnecting):
    """Plain SUBSCRIBE, as any Redis client uses it: no ids, nothing from before, nothing missing while it is there."""

    def __init__(self, world: SimCluster, name: str, channel: str) -> None:
        self.channel = channel
        self.last_value: str | None = None
        super().__init__(world, name)

    @property
    def must_stay(self) -> bool:
        return True

    def wander(self, pause_s: tuple[float, float], vanishing: float) -> None:
        """Go to another node now and then, without need."""

        def move() -> None:
            if not self.is_stopped:
                self.leave(vanishing)
                self.wander(pause_s, vanishing)

        self.world.clock.after(self.random.uniform(*pause_s), move)

    def on_connected(self) -> None:
        self.send(command(b"SUBSCRIBE", self.channel.encode()))

    def on_reply(self, reply: object) -> None:
        if self._is_unreadable(reply):
            return
        assert isinstance(reply, list), f"a subscriber got {reply!r}"
        if not reply[0].endswith(b"message"):
            return
        *_, channel, payload = reply
        if channel == GAP_CHANNEL:
            name, after, until = payload.rsplit(b" ", 2)
            self._on_gap(parse_id(after), parse_id(until), name.decode() if name.endswith(b"*") else None)
        else:
            self._on_message(payload, None)

    def _on_message(self, payload: bytes, id_: MessageId | None) -> None:
        self.world.delivered += 1
        self.last_value = value_of(payload)
        self._record("deliver", self.last_value, id_, None)

    def _on_gap(self, after: MessageId, until: MessageId, pattern: str | None = None) -> None:
        self.world.on_gap(self.channel, until)
        self._record("gap", pattern, until, after)

    def _session(self) -> str:
        return f"{self.name}/{self.connections}"

    def _record(self, operation: Operation, value: str | None, id_: MessageId | None, after: MessageId | None) -> None:
        now = self.world.clock.now
        event = (now, now, self._session(), operation, self.channel, value, "ok", id_, self.node_id, after, None, False)
        self.world.record(_new(Event, event))


class Follower(Listener):
    """Follows a channel from its start. Only the channel's window may cause a gap, whatever happens to the nodes."""

    def __init__(self, world: SimCluster, name: str, channel: str, is_lazy: bool) -> None:
        self.last = world.seen.get(channel, ID_MIN)
        self._is_greeted = False
        super().__init__(world, name, channel)
        if is_lazy:
            world.clock.after(self.random.uniform(1.0, 5.0), self._doze)
        self.wander((5.0, 40.0), vanishing=0.5)

    @property
    def must_stay(self) -> bool:
        """A gateway forwards HELLO."""
        return self._is_greeted

    def _doze(self) -> None:
        if self.is_stopped:
            return
        if self.connection is not None:
            connection = self.connection
            connection.stop_reading()
            self.world.clock.after(self.random.uniform(0.5, 6.0), connection.read_again)
        self.world.clock.after(self.random.uniform(7.0, 12.0), self._doze)

    def on_connected(self) -> None:
        self._is_greeted = False
        self.send(
            command(b"HELLO", b"3") + command(b"BUS.SUBSCRIBE", self.channel.encode(), b"SINCE", self.last.to_bytes())
        )
        self._record("subscribe", None, self.last, None)

    def on_reply(self, reply: object) -> None:
        self._is_greeted = True
        if not isinstance(reply, list):
            if isinstance(reply, Exception) and not self._is_unreadable(reply):
                raise AssertionError(f"a subscriber got {reply!r}")
            return
        if reply[0] == b"bus.message":
            _, _, id_, payload = reply
            self.last = parse_id(id_)
            self._on_message(payload, self.last)
        elif reply[0] == b"bus.gap":
            _, _, after, until = reply
            self.last = max(self.last, parse_id(until))
            self._on_gap(parse_id(after), parse_id(until))
        # else the confirmation, and HELLO's reply


class Reader(Reconnecting):
    """Reads a channel, all of it by XRANGE or its newest part by XREVRANGE. Then it goes to another node."""

    def __init__(self, world: SimCluster, name: str, channels: list[str], period_s: float) -> None:
        self._channels = channels
        self._period_s = period_s
        self._reads = 0
        self._reading: tuple[str, float, bool] | None = None
        self._on_done: Callable[[bool], None] | None = None
        super().__init__(world, name)

    def on_connected(self) -> None:
        if self._on_done is None:
            self.world.clock.after(self.random.uniform(0, self._period_s), self._maybe_read)

    def _maybe_read(self) -> None:
        if self.connection is not None and not self.is_stopped and self._reading is None:
            self.read(self.random.choice(self._channels), self.random.random() < 0.1, None)

    def read(self, channel: str, is_whole: bool, on_done: Callable[[bool], None] | None) -> None:
        self._on_done = on_done
        self._reading = (channel, self.world.clock.now, is_whole)
        option = (b"CHANNEL",) if self.world.swarm.is_apart and channel not in self.world.streams else ()
        if is_whole:
            self.send(command(b"XRANGE", channel.encode(), b"-", b"+", *option))
        else:
            self.send(command(b"XREVRANGE", channel.encode(), b"+", b"-", b"COUNT", b"%d" % _TAIL_COUNT, *option))

    def on_reply(self, reply: object) -> None:
        assert self._reading is not None
        channel, invoked, is_whole = self._reading
        self._reading = None
        is_ok = isinstance(reply, list)
        if isinstance(reply, list):
            self._record(channel, invoked, reply if is_whole else reply[::-1], is_whole)
        self.check_reply(reply, invoked)
        if (on_done := self._on_done) is not None:
            self._on_done = None
            on_done(is_ok)
        else:
            self.leave()

    def _record(self, channel: str, invoked: float, entries: list[tuple[bytes, list[bytes]]], is_whole: bool) -> None:
        self._reads += 1
        name = f"{self.name}#{self._reads}"
        world, now, node = self.world, self.world.clock.now, self.node_id
        ids = [parse_id(id_) for id_, _ in entries]
        after = world.trimmed_until(channel, ids)
        if not is_whole and len(ids) == _TAIL_COUNT:
            after = max(after or ID_MIN, ids[0].previous())
        world.record(Event(invoked, now, name, "read_all", channel, node=node, after=after))
        start, end = (invoked, now, name, "read", channel), (node, None, None, False)
        world.record_read(
            [
                _new(Event, (*start, value_of(fields[1]), "ok", id_, *end))
                for id_, (_, fields) in zip(ids, entries, strict=True)
            ]
        )

    def on_closed(self) -> None:
        self._reading = None
        if (on_done := self._on_done) is not None:
            self._on_done = None
            on_done(False)


class Administrator(Reconnecting):
    """Changes a user that nobody logs in as. Leaders then send the batches of nodes and gateways that lag back."""

    def __init__(self, world: SimCluster, name: str, seeds: Random) -> None:
        super().__init__(world, name, seeds)
        self._pause_s = self.random.choice((0.05, 1.0))
        self._change()

    def _change(self) -> None:
        if not self.is_stopped:
            self.world.clock.after(self.random.uniform(0.0, self._pause_s), self._change)
            if self.connection is not None:
                self.send(command(b"ACL", b"SETUSER", b"nobody", self.random.choice((b"on", b"off"))))

    def on_connected(self) -> None: ...

    def on_reply(self, reply: object) -> None: ...
