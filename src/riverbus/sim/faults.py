"""Injects faults into a simulated cluster.

The seed determines a series of faults. Each fault is logged, and ends after a while. Some seeds disturb more than a
minority of the nodes at once, because safety must hold even without a quorum. Permanent faults, such as a wiped
directory or flipped bits, affect at most a minority of the nodes over the whole run.

Each fault has its own random number generator. A run can therefore be repeated with a subset of its faults
(`Options.only_faults`), and the remaining faults behave as before.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from random import Random

from riverbus import limits
from riverbus.sim.backups import Saved, save
from riverbus.sim.cluster import SimCluster
from riverbus.sim.network import Way, ways_between
from riverbus.sim.node import SimNode
from riverbus.sim.operator import Operator
from riverbus.sim.process import SimProcess
from riverbus.sim.swarm import Weather

_MINUTE_MS = 60_000
_DAY_MS = 24 * 60 * _MINUTE_MS
_BELIEVED_S = 3.0  # nodes ask each other for the time once a second
_LINKED_S = 2.0  # for so long a node may run without links to all others
LEAVE_S = limits.LEAVE_MS_DEFAULT / 1000
# None by some seconds: a start of all nodes may take one that is so little behind for right, and time lags by them.
_WRONG_MS = (-3 * _DAY_MS, -60 * _MINUTE_MS, -_MINUTE_MS, -500, 500, _MINUTE_MS, 180 * _MINUTE_MS, 2 * _DAY_MS)


class Faults:
    def __init__(self, world: SimCluster, operator: Operator | None = None) -> None:
        self._world = world
        self._operator = operator
        self._random, self._kinds, self._pace_s = self._plan()
        self._until = 0.0
        self._drawn = 0
        self._wrong_until: dict[int, float] = {}  # by peer: when the others know that its clock is right again
        self._whole_from = 0.0  # by then all nodes have had time to recover what a restart made them forget
        self.backup: Saved | None = None  # the last one that was taken
        self.log: list[str] = []
        self.struck: list[int] = []  # their positions, for `only_faults`
        self.injected: list[str] = []  # the kinds of the logged faults, except those that had to be skipped

    def _plan(self) -> tuple[Random, Sequence[str], float]:
        """Returns the random stream that draws the faults, their kinds, and the mean time between them."""
        world = self._world
        return Random(world.random.getrandbits(64)), world.swarm.fault_kinds, world.swarm.fault_pace_s

    def begin(self, until: float) -> None:
        self._until = until
        self._schedule()

    def _schedule(self) -> None:
        world = self._world
        at = world.clock.now + self._random.expovariate(1 / self._pace_s)
        world.clock.at(at, self._strike)
        if world.swarm.lease_share and at < self._until:
            world.read_checker.read_around(at)

    def _strike(self) -> None:
        world = self._world
        if world.clock.now >= self._until:
            return
        kind = self._random.choice(self._kinds)
        random = Random(self._random.getrandbits(64))
        only = world.options.only_faults
        if only is None or self._drawn in only:
            self.injected.append(kind)
            inject: Callable[[Random], str] = getattr(self, f"_{kind}")
            text = f"{self._drawn}: {world.clock.now:.3f} {inject(random)}"
            world.trace.add(text)
            world.calm.disturb()
            self.log.append(text)
            self.struck.append(self._drawn)
        self._drawn += 1
        self._schedule()

    def heal(self, nodes: list[SimNode]) -> None:
        """End all faults. The network works again, and so do these nodes, except for data that is lost for good."""
        self._until = 0.0
        self._world.network.heal()
        for node in nodes:
            node.finish_stop()
            node.disk.heal()
            node.resume()
            node.revive()

    # --- helpers ----------------------------------------------------------------------------------------------------

    def _skip(self, reason: str) -> str:
        """Records that the current fault cannot be injected, and returns the reason for the log."""
        self.injected.pop()
        return reason

    def _later(self, random: Random, low: float, high: float, action: Callable[[], object]) -> float:
        lasts = random.uniform(low, high)
        self._world.clock.after(lasts, action)
        return lasts

    def _pick(self, random: Random) -> SimNode:
        return random.choice(self._world.nodes)

    def _pick_way(self, random: Random) -> Way:
        """Picks the way from one node to another, if there are two nodes."""
        source = self._pick(random)
        others = [node for node in self._world.nodes if node is not source]
        return (source.id, random.choice(others or [source]).id)

    def _pick_casualty(self, random: Random) -> SimNode | None:
        """A node that may be lost for good, or None if no more nodes may be lost."""
        node = self._pick(random)
        if node.is_former:
            return None
        if node.id not in self._world.casualties:
            if self._operator is None:
                can_spare = len(self._world.casualties) < (len(self._world.nodes) - 1) // 2
            else:
                can_spare = self._operator.can_spare({*self._world.casualties, node.id})
            if not can_spare:
                return None
            self._world.casualties.add(node.id)
        return node

    def _power_loss(self, random: Random, process: SimProcess, low: float, high: float) -> float:
        process.kill()
        return self._later(random, low, high, process.revive)

    def _pause_process(self, random: Random, process: SimProcess, usual_s: float) -> str:
        """Most pauses last up to `usual_s`, and some much longer."""
        process.pause()
        longest = 30.0 if random.random() < 0.1 else usual_s
        lasts = self._later(random, 0.1, longest, process.resume)
        return f"pause of {process} for {lasts:.2f} s"

    def _disk_fault(self, random: Random, flag: str, low: float, high: float, text: str) -> str:
        """Sets a flag of some node's disk for a while. The node is put into `text`."""
        disk = (node := self._pick(random)).disk
        setattr(disk, flag, True)
        lasts = self._later(random, low, high, partial(setattr, disk, flag, False))
        return f"{text.format(node)} for {lasts:.2f} s"

    def _cut(self, random: Random, ways: list[Way]) -> float:
        self._world.network.cut(ways)
        return self._later(random, 0.2, 10.0, lambda: self._world.network.mend(ways))

    # --- one method a fault: does it, schedules its end, describes it -------------------------------------------------

    def _crash(self, random: Random) -> str:
        node = self._pick(random)
        lasts = self._power_loss(random, node, 0.05, 8.0)
        return f"power loss of node {node.id} for {lasts:.2f} s"

    def _stop(self, random: Random) -> str:
        node = self._pick(random)
        if not node.takes_clients or node.is_draining:
            return self._skip(f"node {node.id} is not stopped: it does not serve, or was told to")
        closes_s, away_s = random.uniform(0.001, 0.1), random.uniform(0.15, 4.0)
        if random.random() < 0.5:
            return self._drain(node, closes_s, away_s)
        self._end(node, closes_s, away_s)
        return f"node {node.id} stopped at once for {away_s:.2f} s"

    def _leave(self, random: Random) -> str:
        """Drain some nodes, but never all: if all drain, none waits for another."""
        linked_from = self._world.clock.now - _LINKED_S
        nodes = [each for each in self._world.nodes if each.takes_clients and not each.is_draining]
        nodes = [each for each in nodes if each.resumed_at < linked_from]
        drained = random.sample(nodes, random.randint(0, max(len(nodes) - 1, 0)))
        said = [self._drain(node, random.uniform(0.001, 0.1), random.uniform(0.15, 4.0)) for node in drained]
        return "; ".join(said) or "no node is told to stop"

    def restart(self, node: SimNode, at_once: bool) -> None:
        """Restarts a node as an operator does, at once or after a drain. It does not count as a fault."""
        (self._end if at_once else self._drain)(node, 0.01, 0.3)

    def _drain(self, node: SimNode, closes_s: float, away_s: float) -> str:
        boot = node.boot

        def end() -> None:
            if node.boot == boot and not node.is_stopping:
                node.while_running(lambda: self._end(node, closes_s, away_s))

        node.leave(end)
        self._world.clock.after(LEAVE_S, end)
        return f"node {node.id} told to stop, then away for {away_s:.2f} s"

    def _end(self, node: SimNode, closes_s: float, away_s: float) -> None:
        node.stop()
        self._world.clock.after(closes_s, node.finish_stop)
        self._world.clock.after(away_s, node.revive)

    def _crash_minority(self, random: Random) -> str:
        """Crash a minority with a leader while no disk works, if all nodes have recovered from the last such crash."""
        nodes = self._world.nodes
        leader = self._world.leader_of(0, nodes)
        if leader is None or not self.is_whole():
            return self._skip("no node crashes: not all are whole")
        others = [node for node in nodes if node is not leader]
        random.shuffle(others)
        few = (len(nodes) - 1) // 2
        victims = [leader, *others[: random.randint(1, few) - 1]]
        # The victims' last messages reach nobody. Or some of the other nodes miss them, and hear again too late.
        cut_off = victims if random.random() < 0.5 else others[-random.randint(1, few) :]
        return self._crash_forgetful(random, victims, cut_off)

    def _crash_everyone(self, random: Random) -> str:
        """Like `_crash_minority`, but with all nodes."""
        if not self.is_whole():
            return self._skip("no node crashes: not all are whole")
        return self._crash_forgetful(random, self._world.nodes, [])

    def _crash_majority(self, random: Random) -> str:
        """Like `_crash_everyone`, but the other nodes live on with what the majority has forgotten."""
        if not self.is_whole():
            return self._skip("no node crashes: not all are whole")
        nodes = self._world.nodes
        victims = random.sample(nodes, len(nodes) // 2 + 1)
        return self._crash_forgetful(random, victims, [], [node for node in nodes if node not in victims])

    def is_whole(self) -> bool:
        """True if all nodes run, and have recovered what they forgot in the last crash."""
        return self._world.clock.now >= self._whole_from and all(node.is_running for node in self._world.nodes)

    def _crash_forgetful(
        self, random: Random, victims: list[SimNode], cut_off: list[SimNode], unheard: Sequence[SimNode] = ()
    ) -> str:
        """No disk works for a moment. Then these nodes lose what is only in memory, and soon start again.

        Until then the nodes `cut_off` reach nobody; and from then on, for some seconds, those that are `unheard`.
        """
        world = self._world
        self._whole_from = world.clock.now + 12.0
        for node in world.nodes:
            node.disk.is_stuck = True
        ways = world.network.ways_of(_ids(cut_off))
        world.network.cut(ways)

        def strike() -> None:
            if not self._until:
                return  # peace has come meanwhile, and has healed all
            world.network.mend(ways)
            if apart := ways_between(_ids(unheard), _ids(victims)):
                world.network.cut(apart)
                self._later(random, 1.0, 6.0, lambda: world.network.mend(apart))
            if len(victims) > len(world.nodes) // 2:
                world.memory_losses.append(world.clock.now)
            for node in victims:
                self._power_loss(random, node, 0.01, 0.6)
            for node in world.nodes:
                node.disk.heal()

        self._later(random, 0.2, 0.8, strike)
        return f"no disk works, nodes {_ids(cut_off)} cut off, power loss of {_ids(victims)}"

    def _crash_all(self, random: Random) -> str:
        for node in self._world.nodes:
            self._power_loss(random, node, 0.05, 3.0)
        return "power loss of all nodes"

    def _pause(self, random: Random) -> str:
        return self._pause_process(random, self._pick(random), 6.0)

    def _isolate(self, random: Random) -> str:
        node = self._pick(random)
        lasts = self._cut(random, self._world.network.ways_of([node.id]))
        return f"node {node.id} cut off for {lasts:.2f} s"

    def _one_way(self, random: Random) -> str:
        way = self._pick_way(random)
        lasts = self._cut(random, [way])
        return f"nothing passes from node {way[0]} to node {way[1]} for {lasts:.2f} s"

    def _halves(self, random: Random) -> str:
        nodes = _ids(self._world.nodes)
        random.shuffle(nodes)
        size = random.randint(0, len(nodes))
        left, right = nodes[:size], nodes[size:]
        lasts = self._cut(random, ways_between(left, right))
        return f"partition {left} | {right} for {lasts:.2f} s"

    def _ring(self, random: Random) -> str:
        """Each node hears only its two neighbours. With few nodes, or by chance, it hears only the one before it."""
        nodes = _ids(self._world.nodes)
        random.shuffle(nodes)
        count = len(nodes)
        is_one_way = count <= 3 or random.random() < 0.3
        heard = (0, count - 1) if is_one_way else (0, 1, count - 1)
        ways = [
            (nodes[one], nodes[other])
            for one in range(count)
            for other in range(count)
            if (one - other) % count not in heard
        ]
        lasts = self._cut(random, ways)
        return f"{'one-way ring' if is_one_way else 'ring'} {nodes} for {lasts:.2f} s"

    def _bad_weather(self, random: Random) -> str:
        weather = Weather(
            delay_s=(0.001, random.uniform(0.002, 0.3)),
            loss=random.uniform(0, 0.3),
            duplication=random.uniform(0, 0.5),
            reorder=random.uniform(0, 0.5),
        )
        self._world.network.weather = weather
        lasts = self._later(random, 1.0, 10.0, self._world.network.clear_up)
        return f"loss {weather.loss:.2f}, delay {weather.delay_s[1]:.3f} s for {lasts:.2f} s"

    def _handover(self, random: Random) -> str:
        """A leader passes a shard on, so terms change faster than elections make them. No swarm draws it."""
        world = self._world
        shard, successor = random.randrange(world.swarm.shards), random.choice(world.nodes)
        if (leader := world.leader_of(shard, world.nodes)) is not None:
            leader.input().shards[shard].replica.transfer(successor.id)
        return f"shard {shard} is offered to node {successor.id}"

    def _clog(self, random: Random) -> str:
        way = self._pick_way(random)
        clog_s = self._world.network.clog_s
        clog_s[way] = random.uniform(0.1, 2.5)
        lasts = self._later(random, 0.5, 10.0, lambda: clog_s.pop(way, None))
        return f"clogged from node {way[0]} to node {way[1]} for {lasts:.2f} s"

    def _trickle(self, random: Random) -> str:
        way = self._pick_way(random)
        self._world.network.trickle(way)
        lasts = self._later(random, 0.5, 10.0, lambda: self._world.network.flow(way))
        return f"a trickle from node {way[0]} to node {way[1]} for {lasts:.2f} s"

    def _reset(self, random: Random) -> str:
        way = self._pick_way(random)
        self._world.network.reset(way)
        return f"the connection of nodes {way[0]} and {way[1]} reset"

    def _stuck_disk(self, random: Random) -> str:
        return self._disk_fault(random, "is_stuck", 0.1, 5.0, "disk of {} stuck")

    def _slow_disk(self, random: Random) -> str:
        disk = (node := self._pick(random)).disk
        disk.sync_s = (0.005, random.uniform(0.01, 0.4))
        lasts = self._later(random, 0.5, 10.0, disk.heal)
        return f"disk of node {node.id} slow for {lasts:.2f} s"

    def _full_disk(self, random: Random) -> str:
        return self._disk_fault(random, "is_full", 0.5, 5.0, "disk of {} full")

    def _failing_trees(self, random: Random) -> str:
        return self._disk_fault(random, "are_trees_failing", 0.5, 8.0, "flushes and compactions of {} fail")

    def _failing_sync(self, random: Random) -> str:
        node = self._pick(random)
        node.disk.is_failing = True
        lasts = self._later(random, 0.5, 8.0, node.revive)
        return f"the next sync of node {node.id} fails; started again in {lasts:.2f} s"

    def _clock_jump(self, random: Random) -> str:
        """Set the clock of one node or of a minority, or correct all clocks to one new time.

        The others go on to believe a clock that was wrong for a moment. Until then it counts as wrong.
        """
        node, nodes, now = self._pick(random), self._world.nodes, self._world.clock.now
        offset_ms = random.choice((0, *_WRONG_MS))
        for other in nodes:
            if other.wall_offset_ms:
                self._wrong_until[other.id] = now + _BELIEVED_S
        wrong = {peer for peer, until in self._wrong_until.items() if until > now and peer != node.id}
        if len(nodes) >= 3 and len(wrong) >= (len(nodes) - 1) // 2:
            for other in nodes:
                other.wall_offset_ms = 0
            if all(each.engine for each in nodes):
                self._world.clock.corrected_ms += offset_ms
                if self._world.time_checker is not None:
                    self._world.time_checker.on_corrected(offset_ms)
                return f"all wall clocks are corrected by {offset_ms} ms"
        elif self._operator is None or self._operator.can_bear({node.id, *wrong}):
            node.wall_offset_ms = offset_ms
        return f"wall clocks off by {[other.wall_offset_ms for other in nodes]} ms"

    def _backup(self, random: Random) -> str:
        """Takes a backup from a random node. A backup is no fault, but it has to bear all the faults."""
        node = self._pick(random)
        if not node.takes_clients:
            return self._skip(f"no backup: node {node.id} does not serve")
        save(node, lambda saved: setattr(self, "backup", saved))
        return f"backup of node {node.id}"

    def _bit_rot(self, random: Random) -> str:
        node = self._pick_casualty(random)
        if node is None:
            return self._skip("no bit rot: no node can be spared")
        where = node.disk.rot(random)
        if node.is_alive and random.random() < 0.7:  # damage is found by reading: at the start
            self._power_loss(random, node, 0.1, 3.0)
        return f"{where} of node {node.id} damaged"

    def _rotten_tree(self, random: Random) -> str:
        node = self._pick_casualty(random)
        if node is None:
            return self._skip("no tree rots: no node can be spared")
        return f"{node.disk.rot_tree(random)} of node {node.id} damaged"

    def _wipe(self, random: Random) -> str:
        node = self._pick_casualty(random)
        if node is None:
            return self._skip("nothing wiped: no node can be spared")
        node.kill()
        node.wipe()
        lasts = self._later(random, 0.1, 3.0, node.revive)
        return f"directory of node {node.id} wiped, started again in {lasts:.2f} s"


def _ids(nodes: Iterable[SimNode]) -> list[int]:
    return [node.id for node in nodes]
