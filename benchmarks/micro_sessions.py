"""How much of a core a session and fan-out take, without sockets and Raft: microseconds a publish, a run, a subscriber.

    .venv/bin/python benchmarks/micro_sessions.py

Each figure is the best of several rounds, so that a busy machine disturbs it little.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable

from riverbus._native import Run, Runs
from riverbus.commands import Publish, Subscribe
from riverbus.core.access.users import Access
from riverbus.core.handlers.table import HANDLERS
from riverbus.core.local.state import LocalState
from riverbus.core.loop.timers import Timer
from riverbus.core.model.rules import Rules
from riverbus.core.model.status import Status
from riverbus.core.ports.interfaces import Cancellable, Done, NodeAddress, Topology
from riverbus.core.ports.writes import Write, hand_out
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.core.state.machine import StateMachine
from riverbus.messages import Kind, MessageId, Repeated
from riverbus.sim.ports import OpenAccess
from riverbus.wire.redis.encoders import Resp2Encoder, Resp3Encoder

ROUNDS = 7
RESP2, RESP3 = Resp2Encoder(), Resp3Encoder()


class Sink:
    """An output that forgets."""

    def write(self, data: bytes) -> None: ...

    def close(self) -> None: ...

    def abort(self) -> None: ...

    def held_bytes(self) -> int:
        return 0

    def unsent_bytes(self) -> int:
        return 0

    def acknowledged_bytes(self) -> int:
        return 0


class Waiting:
    """A backend on which publishes wait until they are told how they ended."""

    def __init__(self) -> None:
        self.waiters: list[Write] = []
        self.history = local = LocalState(1, self.shard_of, self.time_ms, lambda: 0, lambda *_: True)
        local.attach([StateMachine(Rules())])
        self.query, self.view = local.query, local.view

    def submit(self, write: Write) -> None:
        self.waiters.append(write)

    def await_read_index(self, numbers: Iterable[int], done: Done) -> None:
        done(None)

    def shard_of(self, channel: bytes) -> int:
        return 0

    def leads(self, shard: int) -> bool:
        return True

    def topology(self) -> Topology:
        return Topology(1, [NodeAddress(1, "127.0.0.1", 6380)], [1], is_majority=True)

    def ask_peers(self, question: bytes, done: Callable[[list[bytes]], None]) -> None:
        done([])

    def time(self) -> float:
        return 0.0

    def wall_ms(self) -> int:
        return 0

    def time_ms(self, shard: int) -> int:
        return 0

    def schedule(self, at: float, callback: Callable[[], None]) -> Cancellable:
        """Of a turn that is asked for: whoever measures has it by itself."""
        return Timer(at, 0, callback)

    def status(self) -> Status:
        return Status()

    def access(self) -> Access:
        return OpenAccess({})


def best_us(work: Callable[[], None], times: int = 1000) -> float:
    """Microseconds a call."""
    best = float("inf")
    for _ in range(ROUNDS):
        start = time.perf_counter()
        for _ in range(times):
            work()
        best = min(best, time.perf_counter() - start)
    return best / times * 1e6


def connect(registry: Registry) -> Session:
    return registry.open(Sink(), RESP2, RESP3, "127.0.0.1:1", "127.0.0.1:2", 0.0)


def publishing(payloads: int, count: int = 500) -> tuple[float, float]:
    """Microseconds a command: handle() up to the backend; and being told, encoding and taking the output."""
    backend = Waiting()
    registry = Registry(backend, HANDLERS)
    session = connect(registry)
    commands = [Publish(b"c", int(Kind.PUBLISH), [b"x" * 100] * payloads, "receivers") for _ in range(count)]
    asking = telling = float("inf")
    for _ in range(ROUNDS):
        start = time.perf_counter()
        session.handle(commands)
        middle = time.perf_counter()
        hand_out(backend.waiters, [Repeated(3, payloads)] * count, [payloads] * count, registry.counters)
        registry.end_turn()
        registry.flush()
        asking = min(asking, middle - start)
        telling = min(telling, time.perf_counter() - middle)
        assert sum(len(write.commands) for write in backend.waiters) == count, "backpressure held some back"
        backend.waiters.clear()
    return asking / count * 1e6, telling / count * 1e6


def delivering(subscribers: int, messages: int, patterns: int = 0, size: int = 100) -> tuple[float, float]:
    """Microseconds for one run: on_runs and the turn's end; and all sessions' take_output."""
    backend = Waiting()
    registry = Registry(backend, HANDLERS)
    for _ in range(subscribers):
        connect(registry).handle([Subscribe("channel", (b"c",))])
        registry.end_turn()
    for at in range(patterns):
        connect(registry).handle([Subscribe("pattern", (b"other.%d.*" % at,))])
        registry.end_turn()
    registry.flush()
    runs = Runs([(Run(b"c", int(Kind.PUBLISH), [b"x" * size] * messages), MessageId(1, 0))])
    handing = taking = float("inf")
    turns = 200 if subscribers < 100 else 20
    for _ in range(ROUNDS):
        spent = [0.0, 0.0]
        for _ in range(turns):
            start = time.perf_counter()
            registry.fanout.receivers(b"c", 0)
            registry.fanout.on_runs(runs)
            registry.end_turn()
            middle = time.perf_counter()
            registry.flush()
            while registry.connections.receivers:
                registry.flush()
            spent[0] += middle - start
            spent[1] += time.perf_counter() - middle
        handing, taking = min(handing, spent[0]), min(taking, spent[1])
    return handing / turns * 1e6, taking / turns * 1e6


def main() -> None:
    print(f"{'one Publish of':28}{'handle us':>12}{'answer us':>12}{'us a message':>14}")
    for payloads in (1, 16, 64, 512):
        asking, telling = publishing(payloads)
        print(f"{payloads:>8} payloads {'':10}{asking:12.2f}{telling:12.2f}{(asking + telling) / payloads:14.3f}")
    print(f"\n{'a run of 64 x 100 B to':28}{'fan-out us':>12}{'output us':>12}{'ns a delivery':>14}")
    for subscribers in (0, 1, 10, 100, 1000):
        handing, taking = delivering(subscribers, 64)
        each = (handing + taking) * 1000 / max(1, subscribers * 64)
        print(f"{subscribers:>8} subscribers {'':7}{handing:12.2f}{taking:12.2f}{each:14.2f}")
    handing, taking = delivering(0, 64, patterns=1000)
    print(f"{0:>8}, 1,000 patterns  {'':3}{handing:12.2f}{taking:12.2f}")
    handing, taking = delivering(1000, 1)
    print(f"{'one message to 1,000':28}{handing:12.2f}{taking:12.2f}{(handing + taking):14.2f}")
    registry = Registry(Waiting(), HANDLERS)
    runs = Runs([(Run(b"c", 0, [b"x"]), MessageId(1, 0))])
    idle = best_us(registry.end_turn)
    unheard = best_us(lambda: registry.fanout.on_runs(runs))
    print(f"\nan idle end_turn: {idle:.2f} us; on_runs that nobody hears: {unheard:.2f} us")


if __name__ == "__main__":
    main()
