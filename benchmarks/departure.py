"""How long do the other nodes stand still when a node dies that holds 10,000 members of presence channels?

    .venv/bin/python -m benchmarks.departure

Three whole nodes of the simulator, without sockets and disks. The dead node's pages come back at the others a second
later, all within a second: nobody may be told that anyone came or went. Then these nodes' pages all vanish with another
node, and nobody comes back: their members are ended in parts. Each line has the longest turn that a node had meanwhile,
in processor time, with what the simulator itself takes.
"""

from __future__ import annotations

import argparse
import gc
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from unittest.mock import patch

import msgspec

from benchmarks.micro_sessions import Sink
from riverbus.core.pusher.session import WebSession
from riverbus.core.pusher.signatures import sign
from riverbus.limits import DEPARTED_S
from riverbus.messages.pusher import App, Join
from riverbus.sim import cluster as clusters
from riverbus.sim import process
from riverbus.sim.clock import Clock
from riverbus.sim.node import ObservedEngine, SimNode
from riverbus.sim.swarm import Weather, Window
from riverbus.sim.world import Options, World
from riverbus.wire.pusher.encoder import PusherEncoder

MEMBERS, PER_ROOM = 10_000, 1000
APP = App(id="1", key="key", secret="a secret", prefix=b"1:", members_max=10_000)
_ENCODERS = PusherEncoder(APP.id, APP.prefix), PusherEncoder(APP.id, APP.prefix, has_ids=True)
_EVENTS = (b"member_added", b"member_removed", b"subscription_succeeded")


class Stopwatch(Clock):
    """Adds up what each node's turns take."""

    def __init__(self) -> None:
        super().__init__()
        self.engine: ObservedEngine | None = None  # whose turn it is
        self.has_ended = False
        self.spent: defaultdict[ObservedEngine, float] = defaultdict(float)
        self.turns: list[float] = []

    def at(self, time: float, action: Callable[[], None]) -> None:
        super().at(time, lambda: self._do(action))

    def after(self, delay: float, action: Callable[[], None]) -> None:
        super().after(delay, lambda: self._do(action))

    def _do(self, action: Callable[[], None]) -> None:
        self.engine, self.has_ended, began = None, False, time.thread_time()
        action()
        if (engine := self.engine) is not None:
            self.spent[engine] += time.thread_time() - began
            if self.has_ended:
                self.turns.append(self.spent.pop(engine))


class Page(Sink):
    """Counts what it is told, in time that does not count."""

    def __init__(self, clock: Stopwatch, told: Counter[bytes]) -> None:
        self._clock = clock
        self._told = told

    def write(self, data: bytes) -> None:
        began = time.thread_time()
        for event in _EVENTS:
            self._told[event] += data.count(event)
        if self._clock.engine is not None:
            self._clock.spent[self._clock.engine] += began - time.thread_time()


class Cluster:
    def __init__(self, clock: Stopwatch) -> None:
        quiet = {
            "weather": Weather(), "window": Window(), "shards": 3, "turn_s": 0.001, "browsers": 0, "drift": 0.0,
            "has_operator": False, "has_upgrade": False, "snapshot_log_bytes": 10**9, "snapshot_log_s": 600.0,
            "stored_bytes": 0,
        }  # fmt: skip
        self.clock = clock
        self.world = World(Options(1, nodes=3, has_faults=False, changes=quiet))
        self.world.begin()
        self.told: Counter[bytes] = Counter()
        self.wait(1.0)

    def wait(self, seconds: float) -> None:
        self.clock.run_until(self.clock.now + seconds)

    def join(self, node: SimNode, users: Sequence[int], told: Counter[bytes]) -> None:
        """Each of them with a page."""
        pusher = node.input().pusher
        if not pusher.apps:
            pusher.configure([APP])
        for user in users:
            room = f"presence-{user // PER_ROOM if user >= 0 else -1 - user}"
            data = msgspec.json.encode({"user_id": user, "user_info": {"name": f"user {user}"}}).decode()
            session: WebSession = pusher.open(Page(self.clock, told), _ENCODERS, APP, "page")
            auth = f"{APP.key}:{sign(APP.secret, f'{session.socket_id}:{room}:{data}')}"
            session.handle([Join(room, auth, data)])

    def join_slowly(self, to: Sequence[SimNode], members: int, told: Counter[bytes]) -> None:
        """All within a second: 10 ms bring so many to one of the nodes."""
        for at in range(100):
            users = range(at * members // 100, (at + 1) * members // 100)
            node = to[at % len(to)]
            self.clock.after(at * 0.01, lambda node=node, users=users: self.join(node, users, told))  # type: ignore[misc]

    def take_longest(self) -> float:
        """Milliseconds."""
        turns, self.clock.turns = self.clock.turns, []
        return max(turns) * 1000


def run(members: int = MEMBERS) -> dict[str, float]:
    """The figures, by what they are of."""
    begin_turn, do_work, clock = ObservedEngine.begin_turn, ObservedEngine.do_work, Stopwatch()

    def begin(engine: ObservedEngine, *now: float) -> None:
        clock.engine = engine
        begin_turn(engine, *now)  # type: ignore[arg-type]

    def end(engine: ObservedEngine) -> None:
        clock.has_ended = True
        do_work(engine)

    gc.disable()  # as in a node (runtime/collector.py)
    with (
        patch.object(clusters, "Clock", lambda: clock),
        patch.object(process, "TURNS_PER_CHECK", 10**9),
        patch.object(ObservedEngine, "begin_turn", begin),
        patch.object(ObservedEngine, "do_work", end),
    ):
        cluster = Cluster(clock)
        first, second, third = cluster.world.nodes
        watching, watched = Counter[bytes](), Counter[bytes]()
        rooms = [-1 - room for room in range(-(-members // PER_ROOM))]
        cluster.join(first, rooms, watching)  # one who looks on in each room
        cluster.join_slowly([third], members, watched)
        cluster.wait(6.0)
        assert watched[b"subscription_succeeded"] == members
        figures = {"longest turn while they come, ms": cluster.take_longest()}
        watching.clear()
        third.crash()
        cluster.wait(1.0)
        back = Counter[bytes]()
        cluster.join_slowly([first, second], members, back)
        cluster.wait(DEPARTED_S + 6.0 + 2 * members / 1024)
        assert back[b"subscription_succeeded"] == members
        figures["longest turn while they come back, ms"] = cluster.take_longest()
        figures["member events meanwhile"] = watching[b"member_added"] + watching[b"member_removed"]
        third.start()
        cluster.wait(5.0)
        cluster.take_longest()
        second.crash()
        cluster.wait(DEPARTED_S + 10.0 + 2 * members / 1024)
        figures["longest turn while those are ended who stay away, ms"] = cluster.take_longest()
        figures["member events then"] = watching[b"member_added"] + watching[b"member_removed"]
        cluster.world.free()
    gc.enable()
    return figures


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--members", type=int, default=MEMBERS)
    for name, value in run(parser.parse_args().members).items():
        print(f"{value:10,.1f}  {name}")
