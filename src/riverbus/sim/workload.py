"""The simulated publishers, readers and subscribers that produce the history for checkers.py.

- A `Publisher` sends unique values, several at a time, and switches to another node if its node is down or slow. Some
  publishers retry rejected or unanswered publishes, and some disconnect before the reply arrives.
- A `Reader` occasionally reads a whole channel or its newest part, each time at a different node.
- A `Follower` uses BUS.SUBSCRIBE ... SINCE, and resumes at another node from its last message ID.
- A `Listener` uses plain SUBSCRIBE, and sometimes stops reading or subscribes again at another node.
- A `DurableSubscriber` uses SUBSCRIBE with a durable name.

Subscribers sometimes stop reading, or vanish without closing their connection. The seed determines all of these
choices.
"""

from __future__ import annotations

from collections import deque
from functools import lru_cache, partial
from random import Random

import hiredis

from riverbus.core.engine import Engine
from riverbus.limits import DURABLE_KEEP_MS_DEFAULT
from riverbus.messages import ID_MAX, ID_MIN, MessageId
from riverbus.sim.checkers import TWIN, Event, Result
from riverbus.sim.clients import command
from riverbus.sim.cluster import SimCluster
from riverbus.sim.gateway import SimGateway
from riverbus.sim.reconnecting import Asking, Reconnecting, Subscribing, result_of
from riverbus.sim.subscriber_checker import PLAIN
from riverbus.wire.redis.parsing import GAP_CHANNEL

_TAIL_COUNT = 30
_HOPS = 8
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

    has_transactions = False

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
        self._has_keys = swarm.retries and swarm.has_keys and stream is None
        self._has_numbers = self._has_keys and swarm.has_numbers and int(name[-1]) % 2 == 0
        # Where windows are small, an id that only the acknowledgement carries decides whether a message may be gone.
        self._wants_all_ids = not swarm.window.is_unlimited or swarm.retries
        # With durability memory, replies keep their order. So one that waits for the log would hold back the early
        # ones.
        self._is_early = swarm.is_memory and name.endswith("0")
        self._count = 0
        self.waiting: deque[tuple[float, str, str]] = deque()
        self._again: deque[tuple[str, str]] = deque()
        self._answered_at = 0.0
        self.last_ok = -1.0
        # A gateway leaves transactions to the home.
        self.is_forwarded = self.has_transactions
        self.must_stay = not self.is_forwarded
        super().__init__(world, name, seeds)
        world.clock.after(self.random.expovariate(rate), self._publish)
        if swarm.retries:
            self.now_and_then((3.0, 15.0), self._eat_acks)

    def urge(self, since: float) -> None:
        """Publish now and then, whatever the rate is, until a publish that was sent after `since` is acknowledged."""
        if self.last_ok < since and not self.is_stopped:
            server = self.connection and self.connection.node
            if isinstance(server, SimGateway) and not server.can_have_home:  # all nodes that run are of an old release
                self.leave()
            if self.connection is not None and not self.waiting:
                self._count += 1
                channel = self._stream or self.random.choice(self._channels)
                self.send(self._command(channel, f"{self.name}:{self._count}"))
            self.world.clock.after(0.5, lambda: self.urge(since))

    def _publish(self) -> None:
        if self.is_stopped:
            return
        now = self.world.clock.now
        if self.waiting and now - self.waiting[0][0] > self.patience_s:
            self.leave()
        burst = 1
        if self.connection is not None and len(self.waiting) < self.world.swarm.in_flight:
            data = b""
            if self._again and self.random.random() < 0.5:
                data = self._command(*self._again.popleft())
            else:
                burst = self.random.randint(1, self.world.swarm.burst)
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
        self.waiting.append((self.world.clock.now, channel, value))
        self.world.tally.published += 1
        payload = value.encode().ljust(self.world.swarm.payload_bytes, b".")
        if self._stream is not None:
            cap = (b"MAXLEN", b"~", b"1000000000") if self._count // 32 % 2 else ()
            return command(b"XADD", channel.encode(), *cap, b"*", b"message", payload)
        if self._has_numbers:
            producer, number = value.encode().rsplit(b":", 1)
            return command(b"BUS.PUBLISHRUN", channel.encode(), producer, number, payload)
        if self._has_keys:
            return command(b"BUS.PUBLISH", channel.encode(), payload, b"KEY", value.encode())
        needs_no_id = self._is_early or (self._count % 2 and not self._wants_all_ids)
        verb = b"PUBLISH" if needs_no_id else b"BUS.PUBLISH"
        return command(verb, channel.encode(), payload)

    def _eat_acks(self) -> None:
        """Hangs up while publishes await their replies, so that they are sent again on another connection."""
        if self.waiting:
            self.leave()

    def on_connected(self) -> None:
        if self.is_stopped:
            return  # the final reads may be under way
        again = [self._again.popleft() for _ in range(min(len(self._again), self.world.swarm.in_flight))]
        if again and self.connection is not None:
            self.send(b"".join(self._command(*each) for each in again))

    def on_reply(self, reply: object) -> None:
        invoked, channel, value = self.waiting.popleft()
        if self._has_numbers and isinstance(reply, list):
            [reply] = reply
        match reply:
            case bytes():
                self._record(invoked, channel, value, "ok", parse_id(reply))
            case int():
                is_early = self.world.swarm.is_memory
                self._record(invoked, channel, value, "ok", None, is_early)
            case hiredis.ReplyError():
                self._record(invoked, channel, value, result_of(reply), None)
                self.world.tally.refused += 1
                if self.connection is not None and not self.is_forwarded:
                    self.world.gateway_checker.on_refused(self.connection.node, value, invoked, str(reply))
                if self.world.swarm.retries:
                    self._again.append((channel, value))
            case _:
                raise AssertionError(f"a bug in Riverbus: a publish was answered with {reply!r}")
        # A publish that is held back for lack of room is answered in its turn. Some publishes of a connection are
        # always in time.
        self.check_reply(reply, invoked, is_forwarded=self.is_forwarded, not_before=self._answered_at)
        self._answered_at = self.world.clock.now

    def on_closed(self) -> None:
        for invoked, channel, value in self.waiting:
            self._record(invoked, channel, value, "info", None)
            if self.world.swarm.retries and not self.is_stopped:
                self._again.append((channel, value))
        self.waiting.clear()

    def _record(
        self, invoked: float, channel: str, value: str, result: Result, id_: MessageId | None, is_early: bool = False
    ) -> None:
        now = self.world.clock.now
        if result == "ok":
            self.world.tally.acked += 1
            self.last_ok = invoked
        key = value if self._has_keys else None
        node = self.node_id
        event = (invoked, now, self.name, "publish", channel, value, result, id_, node, None, key, is_early)
        self.world.record(_new(Event, event))


def record_confirmation(client: Subscribing, channel: str, sent_at: float, due_after: MessageId | None = None) -> None:
    """Records that a plain subscription, which the client sent at `sent_at`, is confirmed (subscriber_checker.py)."""
    world = client.world
    session, node = client.session(), client.node_id
    world.record(Event(sent_at, world.clock.now, session, "subscribe", channel, PLAIN, id=due_after, node=node))


class ChannelSubscriber(Subscribing):
    """A Redis client that records the messages and gap notifications of one channel."""

    def __init__(self, world: SimCluster, name: str, channel: str) -> None:
        self.channel = channel
        self.last_value: str | None = None
        super().__init__(world, name)

    def on_reply(self, reply: object) -> None:
        if self.is_unreadable(reply):
            return
        assert isinstance(reply, list), f"a bug in Riverbus: a subscriber got {reply!r}"
        if not reply[0].endswith(b"message"):
            return
        *_, channel, payload = reply
        if channel == GAP_CHANNEL:
            name, after, until = payload.rsplit(b" ", 2)
            pattern = name.decode() if name.endswith(b"*") else None
            self.on_gap(self.channel, parse_id(after), parse_id(until), pattern)
        else:
            self._on_message(payload, None)

    def _on_message(self, payload: bytes, id_: MessageId | None) -> None:
        self.world.tally.delivered += 1
        self.last_value = value_of(payload)
        self.record("deliver", self.channel, self.last_value, id_)

    def _doze(self) -> None:
        if self.connection is not None:
            self.connection.stop_reading()
            self.world.clock.after(self.random.uniform(0.5, 6.0), self.connection.read_again)


class Listener(ChannelSubscriber):
    """Uses plain SUBSCRIBE, and sometimes stops reading. It must receive everything or be disconnected (C35).

    Now and then it subscribes anew several times in a row, so that some subscriptions meet a node that lags (C36).
    """

    def __init__(self, world: SimCluster, name: str, channel: str) -> None:
        self._sent_at = 0.0
        self._hops = 0  # so many more times it leaves shortly after its confirmation
        super().__init__(world, name, channel)
        self.now_and_then((7.0, 12.0), self._doze, first_s=(1.0, 5.0))
        self.now_and_then((10.0, 20.0), self._begin_hopping, first_s=(0.5, 15.0))

    def _begin_hopping(self) -> None:
        self._hops = _HOPS
        self._hop(self.connections)

    def _hop(self, connections: int) -> None:
        if self.connections == connections and not self.is_stopped:
            self._hops -= 1
            self.leave()

    def on_connected(self) -> None:
        self._sent_at = self.world.clock.now
        self.send(command(b"SUBSCRIBE", self.channel.encode()))

    def on_reply(self, reply: object) -> None:
        if isinstance(reply, list) and reply[0] == b"subscribe":
            record_confirmation(self, self.channel, self._sent_at)
            if self._hops > 0:
                self.world.clock.after(0.1, partial(self._hop, self.connections))
        else:
            super().on_reply(reply)

    def stop(self) -> None:
        super().stop()
        if self.connection is not None:
            self.connection.read_again()

    def on_closed(self) -> None:
        self.record("end", self.channel, None, None)

    def has_all(self, engine: Engine) -> bool:
        """True if no message is waiting for this subscriber. C35 then checks that none is missing."""
        connection = self.connection
        return connection is None or not connection.session.is_lagging


class Follower(ChannelSubscriber):
    """Follows a channel from its start. Only the channel's window may cause a gap, whatever happens to the nodes."""

    def __init__(self, world: SimCluster, name: str, channel: str, is_lazy: bool) -> None:
        self.last = world.seen.get(channel, ID_MIN)
        super().__init__(world, name, channel)
        if is_lazy:
            self.now_and_then((7.0, 12.0), self._doze, first_s=(1.0, 5.0))
        self.now_and_then((5.0, 40.0), lambda: self.leave(vanishing=0.5))

    def has_all(self, engine: Engine) -> bool:
        name = self.channel.encode()
        return self.last >= engine.machine(name).last_id(name)

    def on_connected(self) -> None:
        self.must_stay = False  # until the first reply: a gateway forwards HELLO
        self.send(
            command(b"HELLO", b"3") + command(b"BUS.SUBSCRIBE", self.channel.encode(), b"SINCE", self.last.to_bytes())
        )
        self.record("subscribe", self.channel, None, self.last)

    def on_reply(self, reply: object) -> None:
        self.must_stay = True
        if not isinstance(reply, list):
            if isinstance(reply, Exception) and str(reply).startswith("CLUSTERDOWN"):
                self.leave()  # the node lacks its last message, and has no quorum to find out why
            elif isinstance(reply, Exception) and not self.is_unreadable(reply):
                raise AssertionError(f"a bug in Riverbus: a subscriber got {reply!r}")
            return
        if reply[0] == b"bus.message":
            _, _, id_, payload = reply
            self.last = parse_id(id_)
            self._on_message(payload, self.last)
        elif reply[0] == b"bus.gap":
            _, _, after, until = reply
            self.last = max(self.last, parse_id(until))
            self.on_gap(self.channel, parse_id(after), parse_id(until))
        # else the confirmation, and HELLO's reply


class DurableSubscriber(ChannelSubscriber):
    """A Redis client with a durable name. Its connections are one session, and every gap in it must be announced.

    It subscribes to a channel, or to a pattern that matches only this channel. One of two twins has a session for each
    connection: what it missed in between, the other one may have (C22).
    """

    must_stay = False  # a durable name pins the connection to its gateway's home

    def __init__(self, world: SimCluster, name: str, channel: str, has_pattern: bool, twin: int | None) -> None:
        self._twin = twin
        self._has_pattern = has_pattern
        self._opened_ms: int | None = None  # time of the log when its subscription was last confirmed
        self._forgotten = 0
        self.is_confirmed = False
        self.received = 0  # messages and gaps, since it was confirmed
        super().__init__(world, name, channel)
        self.name = name  # unchanged in a restored cluster, which has its offset
        self.now_and_then((3.0, 20.0), lambda: self.leave(vanishing=0.3))

    def on_closed(self) -> None:
        self.is_confirmed = False
        super().on_closed()

    def on_connected(self) -> None:
        if self._twin is not None:
            self.last_value = None
        name = self.channel.encode()
        subscribe = (b"PSUBSCRIBE", name + b"*") if self._has_pattern else (b"SUBSCRIBE", name)
        self.send(command(b"CLIENT", b"SETNAME", b"durable:" + self.name.encode()) + command(*subscribe))
        self.record("subscribe", self.channel, None, None)

    def on_reply(self, reply: object) -> None:
        if not isinstance(reply, list):
            assert reply == b"OK", f"a bug in Riverbus: a subscriber got {reply!r}"
        elif reply[0].endswith(b"message"):
            self.received += 1
            super().on_reply(reply)
        else:
            self._on_confirmed()

    def _on_confirmed(self) -> None:
        """Notes that the subscription is confirmed, and begins a new session if the durable name has expired.

        That happens when the cluster's time leaps, as one or two clocks can make it.
        """
        self.is_confirmed, self.received = True, 0
        now_ms = self.world.log_ms(self.channel)
        if self._opened_ms is not None and now_ms - self._opened_ms > DURABLE_KEEP_MS_DEFAULT:
            self._forgotten += 1
            self.last_value = None
        self._opened_ms = now_ms

    def on_gap(self, channel: str, after: MessageId, until: MessageId, pattern: str | None = None) -> None:
        """Records a gap. One that follows an expired offset covers all that came since, retained or not."""
        offset_age_ms = self.world.log_ms(channel) - (after.ms or self.world.observer.first_ms)
        if offset_age_ms > DURABLE_KEEP_MS_DEFAULT:
            self.record("gap", channel, pattern, until, after)
        else:
            super().on_gap(channel, after, until, pattern)

    def has_all(self, engine: Engine) -> bool:
        """True if this subscriber has the newest retained message, or got none and may have subscribed too late."""
        name = self.channel.encode()
        newest = engine.machine(name).range(name, ID_MIN, ID_MAX, 1, reverse=True)
        return self.last_value is None or not newest or value_of(newest[0].body) == self.last_value

    def session(self) -> str:
        session = f"{self.name}, forgotten {self._forgotten} times" if self._forgotten else self.name
        if self._twin is not None:
            session += f"{TWIN}{self.world.era}{self._twin}.{self.connections}"
        return session


class Reader(Asking):
    """Reads a channel, all of it by XRANGE or its newest part by XREVRANGE. Then it goes to another node."""

    def __init__(self, world: SimCluster, name: str, channels: list[str], period_s: float) -> None:
        self._channels = channels
        self._period_s = period_s
        self._reads = 0
        self.has_read_finally = False
        super().__init__(world, name)

    def on_connected(self) -> None:
        self.world.clock.after(self.random.uniform(0, self._period_s), self._maybe_read)

    def _maybe_read(self) -> None:
        if self.connection is not None and not self.is_stopped and not self.awaited:
            self.read(self.random.choice(self._channels), self.random.random() < 0.1)

    def read(self, channel: str, is_whole: bool, is_final: bool = False) -> None:
        """Reads all of a channel, or its newest part. After a final read, the reader stays at its node."""
        option = (b"CHANNEL",) if self.world.swarm.is_apart and channel not in self.world.streams else ()
        key, count = channel.encode(), b"%d" % _TAIL_COUNT
        words = (b"XRANGE", key, b"-", b"+") if is_whole else (b"XREVRANGE", key, b"+", b"-", b"COUNT", count)
        self.ask(
            partial(self._on_read, channel, self.world.clock.now, is_whole, is_final), (*words, *option), blocks_s=0.0
        )

    def _on_read(self, channel: str, invoked: float, is_whole: bool, is_final: bool, reply: object) -> None:
        if isinstance(reply, list):
            self._record(channel, invoked, reply if is_whole else reply[::-1], is_whole)
        if is_final:
            self.has_read_finally = isinstance(reply, list)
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


class Administrator(Reconnecting):
    """Changes a user that nobody logs in as. Leaders then send the batches of nodes and gateways that lag back.

    It only grants, because a change that takes access away waits for other processes and so has no deadline of a write.
    """

    def __init__(self, world: SimCluster, name: str, seeds: Random) -> None:
        super().__init__(world, name, seeds)
        self.keep_doing((0.0, self.random.choice((0.05, 1.0))), self._change)

    def _change(self) -> None:
        if self.connection is not None:
            self.send(command(b"ACL", b"SETUSER", b"nobody", self.random.choice((b"on", b"allkeys"))))
