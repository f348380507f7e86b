"""The real engine of one node in a fake world, where a test decides in which order things happen.

Writes wait until `commit`, reads until `release_reads`, questions until `release_questions`; `settle` lets all of it
happen. A `FakeClient` is a session with its output, and reads what it gets with hiredis, as clients do.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import hiredis
from msgspec.structs import replace

from riverbus.commands import Command, Hello, LevelSet, Publish, name_in_database
from riverbus.commands.fields import encode_fields
from riverbus.core.access.rules import User, hashed, read_user
from riverbus.core.cluster.relay import Relayer
from riverbus.core.consensus.route import Route
from riverbus.core.engine import Engine
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.rules import Rules
from riverbus.core.ports.interfaces import Done, NodeAddress, Topology
from riverbus.core.ports.writes import Write, split
from riverbus.core.state.machine import StateMachine
from riverbus.messages import BusError, Kind
from riverbus.runtime.embedded.node import NoLinks
from riverbus.wire.redis.encoders import Resp2Encoder, Resp3Encoder
from riverbus.wire.redis.table import ROWS, command_of
from riverbus.wire.redis.users import categories_of
from tests.core.lone_node import LoneNode

RESP2 = Resp2Encoder()
RESP3 = Resp3Encoder()
START_MS = 1_000_000
CATEGORIES = categories_of(ROWS)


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

    def shared_bytes(self) -> int:
        return 0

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


class _RelayLinks(NoLinks):
    """Takes relayed messages to `FakeNode.peers`."""

    def send(self, peer: FakeNode, message) -> None:
        peer.engine.inbox.on_messages(2, [message])

    def is_up(self, peer: FakeNode) -> bool:
        return True


class FakeNode(LoneNode):
    """Holds writes in front of their routes, and reads in front of their barriers. Other attributes are the engine's.

    There are no ticks, so nothing that is held times out. The cluster is pretended: `peers` get questions and relayed
    messages, but have logs of their own. A name's shard is the sum of its bytes, so `a` and `b` are in different ones.
    """

    start_ms = START_MS

    def __init__(self, rules: Rules | None = None, shards: int = 1, level: int = LEVEL) -> None:
        self.users: dict[str, bytes] = {}
        self.accounts = FakeAccess(self)
        self.password_checks: list[Callable[[], None]] = []
        self.is_slow_to_check = False  # then they wait for `release_passwords`
        self.settings: dict[str, str] = {"riverbus-version": "test"}
        self.peers: list[FakeNode] = []
        self.refusal: BusError | None = None  # of all writes and reads
        self.is_leader = True  # of all shards
        self.nodes = [NodeAddress(1, "127.0.0.1", 6380)]
        self.leaders = [1] * shards
        super().__init__(rules or Rules(), shards, self.accounts, level)

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "engine"), name)

    # --- where the engine is held -----------------------------------------------------------------------------------

    def _open_engine(self, settings) -> Engine:
        shard_map = SimpleNamespace(shard_of=lambda name: sum(name_in_database(name)) % settings.shards)
        with patch("riverbus.core.engine.ShardMap", lambda _: shard_map):
            engine = super()._open_engine(settings)
        self.queues: list[list[Write]] = [[] for _ in engine.shards]  # a write for each command
        self.waiting_reads: list[Callable[[], None]] = []
        self.questions: list[tuple[bytes, Callable[[list[bytes]], None]]] = []
        for shard in engine.shards:
            shard.route.submit = partial(self._hold_write, shard.number)
        engine.registry.scripting.encoders = RESP2, RESP3
        engine.await_read_index = engine.await_strict_read_index = self._hold_read
        engine.registry.is_only_node = lambda: not self.peers
        engine.ask_peers = lambda question, done, enough=None: self.questions.append((question, done))
        engine.leads = lambda _: self.is_leader
        engine.topology = lambda: Topology(1, self.nodes, self.leaders, len(self.nodes) > 1)
        engine.status = lambda: replace(Engine.status(engine), nodes=1 + len(self.peers))
        engine.relayer = Relayer(_RelayLinks(), self, engine.registry)
        engine.maintenance.retention.on_leader = lambda _: (
            None
        )  # shards keep equal budgets: it takes ticks to share one
        return engine

    def _hold_write(self, shard: int, write: Write, now: float) -> bool:
        if self.refusal is not None:
            write.fail(self.refusal)
        else:
            self.queues[shard] += split(write, range(len(write.commands))).values()
        return False  # so no group commit lingers for it

    def _hold_read(self, shards, done: Done, **options) -> None:
        if self.refusal is not None:
            done(self.refusal)
        else:
            self.waiting_reads.append(partial(Engine.await_read_index, self.engine, list(shards), done, **options))

    # --- what a test lets happen ------------------------------------------------------------------------------------

    def commit(self, shard: int | None = None, most: int = 1_000_000) -> None:
        """Commits the oldest `most` writes of the shard (or of each), or else an empty entry. The turn goes on.

        What is too much for one turn follows in the next ones.
        """
        engine = self.engine
        for each in engine.shards if shard is None else [engine.shards[shard]]:
            queue = self.queues[each.number]
            taken, self.queues[each.number] = queue[:most], queue[most:]
            for write in taken:
                Route.submit(each.route, write, self.now)
            if not taken:
                each.replica.want_clock_entry()
            engine.mark(each.number)
            engine.turns.end()
            engine.batches.flush()
            self.sync_log()

    def release_passwords(self) -> None:
        checks, self.password_checks = self.password_checks, []
        for check in checks:
            check()

    def release_reads(self) -> None:
        reads, self.waiting_reads = self.waiting_reads, []
        for read in reads:
            read()
        if reads:
            self.engine.turns.end()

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
        self.engine.timers.fire()

    def run_engine(self) -> None:
        """The end of a turn, up to where the sockets are written."""
        self.sync_log()
        self.engine.do_work()
        self.begin_turn()

    def end_turn(self) -> None:
        self.run_engine()
        self.registry.flush()
        self.registry.invariants()
        self.engine.invariants()

    @property
    def is_busy(self) -> bool:
        registry, due_at = self.engine.registry, self.engine.timers.next_at
        is_held = any(self.queues) or self.waiting_reads or self.questions
        is_due = due_at is not None and due_at <= self.now
        return bool(
            is_held or is_due or registry.connections.replied or registry.connections.receivers or self.has_log_work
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

    def apply_as_at(self, level: int) -> None:
        """Applies the next entries as in a log of this level, at which a node may no longer serve."""
        for machine in self.machines:
            machine.store.level = level
        self.engine.view.levels = [level] * len(self.machines)
        self.engine.view.level = level

    def finish_upgrade(self) -> None:
        """Raises the shards to the newest level, by an entry in their logs."""
        for shard, queue in enumerate(self.queues):
            queue.insert(0, Write([LevelSet(LEVEL)], lambda _: None))
            self.commit(shard, most=1)

    def replace_state(self, shard: int, machine: StateMachine) -> None:
        """The shard jumps to another state, as by a snapshot. The log stays, so `restart` would undo it."""
        replica = self.engine.shards[shard].replica
        machine.applied_index = replica.applied_index
        old = replica.replace_machine(machine)
        self.engine.host.on_rewound(replica, old)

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
        self.node.registry.receive([self.session], [list(commands)])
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
    return client.do(command_of(words_of(line)))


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
