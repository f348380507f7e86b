"""A node without Raft: the `Backend` that sessions run on in tests, with real shards, sessions and encoders.

Publishes wait until `commit`, reads until `release_reads`, questions until `release_questions`: a test decides in which
order things happen; `settle` lets all of it happen. A `FakeClient` is a session with its output, and reads what it gets
with hiredis, as clients do.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Mapping, Sequence
from types import SimpleNamespace
from typing import Any

import hiredis

from riverbus.commands import Command, Hello, LevelSet, Publish, plain_name
from riverbus.commands.fields import encode_fields
from riverbus.core.access.rules import User, hashed, read_user
from riverbus.core.handlers.table import HANDLERS
from riverbus.core.health import data_status, sessions_status
from riverbus.core.levels import LEVEL
from riverbus.core.local.groups import Groups
from riverbus.core.local.state import LocalState
from riverbus.core.ports import Done, NodeAddress, Topology
from riverbus.core.relay import Relayer
from riverbus.core.rules import NONE, Rules
from riverbus.core.sessions.registry import Registry
from riverbus.core.state.batches import results_of
from riverbus.core.state.entries import encode_batch, encode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.core.status import Status
from riverbus.core.writes import Write, hand_out, split, split_by_shard
from riverbus.messages import BusError, Kind, NotAccepted
from riverbus.wire.redis.encoders import Resp2Encoder, Resp3Encoder
from riverbus.wire.redis.table import ROWS, noun_of
from riverbus.wire.redis.users import categories_of
from tests.core.state.batches import BatchBuilder
from tests.core.state.shard import machine_at

RESP2 = Resp2Encoder()
RESP3 = Resp3Encoder()
START_MS = 1_000_000
CATEGORIES = categories_of(ROWS)


class FakeTimer:
    def __init__(self, callback: Callable[[], None]) -> None:
        self.callback: Callable[[], None] | None = callback

    def cancel(self) -> None:
        self.callback = None


class FakeOutput:
    """Keeps what is written; `capacity` bytes fit before the session is told that it is blocked."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.written_bytes = 0
        self.is_closed = False
        self.is_aborted = False
        self.arrived_bytes = 2**62  # no more of them arrive
        self.confirmed_bytes = self.slack = 0  # what was said to have arrived
        self.unread_bytes = 0  # of requests that are not whole, or of replies
        self.is_silent = False  # the world does not learn of more
        self.on_write: Callable[[], None] | None = None

    def write(self, data: bytes) -> None:
        assert not self.is_closed
        assert not self.is_aborted
        self.data += data
        self.written_bytes += len(data)
        if self.on_write is not None:
            self.on_write()

    def close(self) -> None:
        self.is_closed = True

    def abort(self) -> None:
        self.is_aborted = True

    def held_bytes(self) -> int:
        return self.unread_bytes

    def unsent_bytes(self) -> int:
        return self.unread_bytes

    def acknowledged_bytes(self) -> int:
        """`slack` bytes are always under way, and what is lost is so for good."""
        if not self.is_silent:
            self.confirmed_bytes = max(self.confirmed_bytes, min(self.arrived_bytes, self.written_bytes - self.slack))
        return self.confirmed_bytes

    def lose(self, count: int) -> None:
        """The newest bytes never arrive, nor does what follows: `count` of them if they are not confirmed yet."""
        count = min(count, len(self.data), self.written_bytes - self.confirmed_bytes)
        del self.data[len(self.data) - count :]
        self.arrived_bytes = self.written_bytes - count


class FakeAccess:
    """The users of `FakeNode.users`, who may do everything, and the categories of the real table."""

    def __init__(self, node: FakeNode) -> None:
        self._node = node
        self.configured: dict[str, User] = {}  # users with rules, beside them
        self._plain: dict[tuple[str, bytes], User] = {}

    def users(self) -> Mapping[str, User]:
        return {**{each[0]: self._user(each) for each in self._node.users.items()}, **self.configured}

    def _user(self, named: tuple[str, bytes]) -> User:
        if named not in self._plain:
            name, password = named
            self._plain[named] = read_user(name, [hashed(b">" + password), "on", "~*", "&*", "+@all"])
        return self._plain[named]

    def categories(self) -> Mapping[str, frozenset[str]]:
        return CATEGORIES

    def check_password(
        self, user: str, password: bytes, hashes: Sequence[str], done: Callable[[bool | None], None]
    ) -> None:
        self._node.password_checks.append(lambda: done(hashed(b">" + password)[1:] in hashes))
        if not self._node.is_slow_to_check:
            self._node.release_passwords()

    def random_bytes(self, count: int) -> bytes:
        return bytes(count)

    def config(self) -> Mapping[str, str]:
        return self._node.settings


class FakeNode:
    """The backend, its sessions, and the world around them in one. `peers` are asked PUBSUB's questions."""

    def __init__(self, rules: Rules | None = None, shards: int = 1, level: int = LEVEL) -> None:
        self.history = self.local = LocalState(shards, self.shard_of, self.time_ms)
        self.query, self.view = self.local.query, self.local.view
        self.machines = [machine_at(level, rules or Rules()) for _ in range(shards)]
        self.queues: list[list[Write]] = [[] for _ in range(shards)]
        self.now = 100.0
        self.users: dict[str, bytes] = {}
        self.accounts = FakeAccess(self)
        self.password_checks: list[Callable[[], None]] = []
        self.is_slow_to_check = False  # then they wait for `release_passwords`
        self.settings: dict[str, str] = {"riverbus-version": "test"}
        self.peers: list[FakeNode] = []
        self.refusal: BusError | None = None  # of all publishes and reads
        self.full_shards = self.view.full_shards
        self.waiting_reads: list[Done] = []
        self.questions: list[tuple[bytes, Callable[[list[bytes]], None]]] = []
        self.timers: list[tuple[float, int, FakeTimer]] = []
        self.timer_count = 0
        self.abandoned = 0
        self.is_leader = True  # of all shards
        self.nodes = [NodeAddress(1, "127.0.0.1", 6380)]
        self.leaders = [1] * shards
        self.has_erased_on_disk = False
        self.registry = Registry(self, HANDLERS, self.local)
        self.registry.topics.add("groups", Groups(self, self.local).tell)

    machines = property(lambda self: self.local.machines, lambda self, machines: self.local.attach(machines))

    # --- Backend ----------------------------------------------------------------------------------------------------

    def submit(self, write: Write) -> None:
        if write.ack == NONE:
            Relayer(None, SimpleNamespace(peers=()), self.registry).publish(write)
            for peer in self.peers:
                Relayer(None, SimpleNamespace(peers=()), peer.registry).publish(Write(write.commands, lambda _: None))
        elif self.refusal is not None:
            write.fail(self.refusal)
        else:
            for shard, part in split_by_shard(write, self.shard_of).items():
                self.queues[shard] += split(part, range(len(part.commands))).values()

    def fresh_shards(self, numbers: Sequence[int], done: Done) -> None:
        if self.refusal is not None:
            done(self.refusal)
        else:
            self.waiting_reads.append(done)

    def machine(self, channel: bytes) -> StateMachine:
        return self.machines[self.shard_of(channel)]

    def shard_of(self, channel: bytes) -> int:
        return sum(plain_name(channel)) % len(self.machines)

    def leads(self, shard: int) -> bool:
        return self.is_leader

    def topology(self) -> Topology:
        return Topology(1, self.nodes, self.leaders, len(self.nodes) > 1)

    def ask_peers(self, question: bytes, done: Callable[[list[bytes]], None]) -> None:
        self.questions.append((question, done))

    def time(self) -> float:
        return self.now

    def wall_ms(self) -> int:
        return START_MS + int(self.now * 1000)

    def time_ms(self, shard: int) -> int:
        return self.wall_ms()

    def schedule(self, at: float, callback: Callable[[], None]) -> FakeTimer:
        timer = FakeTimer(callback)
        self.timer_count += 1
        heapq.heappush(self.timers, (at, self.timer_count, timer))
        return timer

    def status(self) -> Status:
        return Status(
            node=1,
            nodes=1 + len(self.peers),
            ready=True,
            erased_on_disk=self.has_erased_on_disk,
            sessions=sessions_status(self.registry),
            data=data_status(self.machines),
        )

    def access(self) -> FakeAccess:
        return self.accounts

    # --- what a test lets happen ------------------------------------------------------------------------------------

    def commit(self, shard: int | None = None, most: int = 1_000_000) -> None:
        """Apply one entry of the shard (or one of each) with the oldest `most` publishes that wait for it."""
        for number in range(len(self.machines)) if shard is None else [shard]:
            taken, self.queues[number] = self.queues[number][:most], self.queues[number][most:]
            self._apply(number, taken)

    def _apply(self, shard: int, taken: list[Write]) -> None:
        """As Route and Engine do it: replies first, then deliveries."""
        writes = []
        for write in taken:
            if write.client is not None and write.client.is_closed:
                self.abandoned += 1
                write.fail(NotAccepted("abandoned"))
            else:
                writes.append(write)
        machine, sessions = self.machines[shard], self.registry
        commands = [command for write in writes for command in write.commands]
        applied = machine.apply(
            machine.applied_index + 1,
            encode_entry(self.wall_ms(), [encode_batch(1, 1, commands)]),
            sessions.applied.wants_events,
        )
        self.local.push_view(shard)
        hand_out(writes, *results_of(applied.results[0], commands, sessions.fanout), sessions.counters)
        sessions.applied.on_batch(applied.results[0])
        sessions.applied.on_entry(applied)

    def release_passwords(self) -> None:
        checks, self.password_checks = self.password_checks, []
        for check in checks:
            check()

    def release_reads(self) -> None:
        reads, self.waiting_reads = self.waiting_reads, []
        for done in reads:
            done(None)

    def release_questions(self) -> None:
        questions, self.questions = self.questions, []
        for question, done in questions:
            answers: list[bytes] = []
            for number, peer in enumerate(self.peers):
                peer.registry.answer(question, answers.append)
                while len(answers) == number:
                    peer.end_turn()
            done(answers)

    def advance(self, seconds: float) -> None:
        self.now += seconds
        self.fire_timers()
        self.end_turn()

    def fire_timers(self) -> None:
        due = []
        while self.timers and self.timers[0][0] <= self.now:
            due.append(heapq.heappop(self.timers)[2])
        for timer in due:
            if timer.callback is not None:
                timer.callback()

    def end_turn(self) -> None:
        self.registry.end_turn()
        self.registry.flush()
        self.registry.invariants()

    @property
    def is_busy(self) -> bool:
        is_due = any(at <= self.now and timer.callback is not None for at, _, timer in self.timers)
        return bool(
            any(self.queues)
            or self.waiting_reads
            or self.questions
            or self.registry.dirty
            or self.registry.receivers
            or is_due
        )

    def settle(self) -> None:
        """Turn after turn, until nothing but a client or the clock can bring more."""
        for _ in range(10_000):
            self.fire_timers()
            if any(self.queues):
                self.commit()
            self.release_reads()
            self.release_questions()
            self.end_turn()
            if not self.is_busy:
                return
        raise AssertionError("never quiet")

    def finish_upgrade(self) -> None:
        """Raises the shards to the newest level, by an entry in their logs."""
        for machine in self.machines:
            builder = BatchBuilder(1)
            builder.add_write(LevelSet(LEVEL))
            machine.apply(machine.applied_index + 1, encode_entry(START_MS, [builder.finish(1)]))
        self.local.attach(self.machines)

    def connect(self, version: int = 2, name: str = "client") -> FakeClient:
        return FakeClient(self, version, name)


class FakeClient:
    """A session and the client behind it. Errors are read as `hiredis.ReplyError`, pushes as lists."""

    def __init__(self, node: FakeNode, version: int, name: str) -> None:
        self.node = node
        self.output = FakeOutput()
        self.session = node.registry.open(self.output, RESP2, RESP3, f"127.0.0.1:{name}", "127.0.0.1:6380", node.now)
        if version == 3:
            self.do(Hello(3, None, None, None))

    def send(self, *commands: Command) -> None:
        """Hand commands to the session, and end the turn."""
        self.session.handle(commands)
        self.node.end_turn()

    def do(self, *commands: Command) -> Any:
        """Send commands, let everything happen; the reply, or if there isn't just one, the list of replies."""
        self.send(*commands)
        self.node.settle()
        replies = self.read()
        return replies[0] if len(replies) == 1 else replies

    def read(self) -> list[Any]:
        """All that has arrived since the last call."""
        reader = hiredis.Reader(notEnoughData=...)
        reader.feed(bytes(self.output.data))
        self.output.data.clear()
        items = []
        while (item := reader.gets()) is not ...:
            items.append(_plain(item))
        return items

    def disconnect(self) -> None:
        self.node.registry.hung_up.on_lost(self.session)
        self.node.end_turn()


def _plain(item: Any) -> Any:
    return list(map(_plain, item)) if isinstance(item, list) else item


def ask(client: FakeClient, line: str) -> Any:
    """A command as a client writes it; words are split at spaces, `_` in a word stands for one."""
    return client.do(noun_of(words_of(line)))


def words_of(line: str) -> list[bytes]:
    return [word.replace("_", " ").encode() for word in line.split()]


def publish(channel: bytes, *payloads: bytes, kind: Kind = Kind.PUBLISH, style: str = "receivers") -> Publish:
    """PUBLISH of these payloads, in a pipeline. Each is answered with its number of receivers, or with its id."""
    return Publish(channel, kind, list(payloads), style)


def xadd(channel: bytes, *fields: bytes) -> Publish:
    """XADD of one entry, which gets the next id."""
    return Publish(channel, Kind.XADD, [encode_fields(fields or (b"f", b"v"))], "id")


def error_text(reply: object) -> str:
    """The text of an error reply; fails for any other."""
    assert isinstance(reply, hiredis.ReplyError), reply
    return str(reply)
