"""Runs scenarios, which are scripted tests of a simulated cluster in a text format.

A scenario consists of blocks that are separated by blank lines. Each block contains commands, a `----` line, and the
output that the commands produced. Lines that start with # are comments, and a command that succeeds without a result
prints nothing. docs/develop/simulator.md lists the commands.

`run` returns the scenario's text with the output that the commands produce now. The scenarios are in tests/scenarios.
After you change the cluster's behavior, regenerate them and review the diff.

Message IDs are shown as seconds since the start of the simulation. Time advances only while a command waits. Network
messages and disk syncs take a fixed time, so that adding one does not change which node wins a later election.
"""

from __future__ import annotations

import re
import shlex
from functools import partial
from random import Random

import hiredis
from msgspec import UNSET

from riverbus import limits
from riverbus._native import CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE, Raft
from riverbus.messages.peer import PeerMessage, RaftMessage
from riverbus.sim.clients import SimConnection, command
from riverbus.sim.clock import EPOCH_MS
from riverbus.sim.disk import Disk
from riverbus.sim.network import Way, ways_between
from riverbus.sim.node import SimNode
from riverbus.sim.swarm import Weather, Window
from riverbus.sim.world import Options, World

ANSWER_S = limits.FAILOVER_WAIT_S + 1
LEADERS_S = 15.0
_MSG_SNAPSHOT = 7
_ROLES = {FOLLOWER: "follower", CANDIDATE: "candidate", LEADER: "leader", PRE_CANDIDATE: "candidate"}
_ID = re.compile(r"\b(1\d{12})-(\d+)\b")
_CLIENT_ID = re.compile(r"\bid: \(integer\) \d+")  # in the reply to HELLO; it is random
_SHOWN_BYTES = 60
_END = "----"


class ScenarioError(Exception):
    """The text is no scenario."""


def run(text: str) -> str:
    """Plays a story, and returns its text with the outcomes that its commands have now. Raises ScenarioError."""
    story = Story()
    blocks = []
    for lines in [_commands_of(block) for block in re.split(r"\n\s*\n", text.strip("\n"))]:
        outcome = [said for line in lines if line[:1] != "#" for said in story.carry_out(line)]
        blocks.append("\n".join([*lines, _END, *(outcome or ["ok"])]))
    story.end()
    return "\n\n".join(blocks) + "\n"


def _commands_of(block: str) -> list[str]:
    """Returns a block's lines of commands and comments, without its old outcome. Raises ScenarioError."""
    lines = block.split("\n")
    if _END not in lines:
        raise ScenarioError(f"a block's commands must end with a line {_END}, got none after {lines[-1]!r}")
    return lines[: lines.index(_END)]


class _Actor:
    """A client by name. `arrived` is what came and was not shown."""

    def __init__(self) -> None:
        self.connection: SimConnection | None = None
        self.arrived: list[str] = []
        self.last = "0-0"


class Story:
    def __init__(self) -> None:
        self._world: World | None = None
        self._actors: dict[str, _Actor] = {}
        self._random = Random(0)

    @property
    def world(self) -> World:
        if self._world is None:
            raise ScenarioError("a scenario must begin with the command `cluster`")
        return self._world

    def carry_out(self, text: str) -> list[str]:
        spoken = re.fullmatch(r"(\w+)([:<]) (.+)", text)
        if spoken:
            return self._say(self._actor(spoken[1]), spoken[3], waits=spoken[2] == ":")
        match words := text.split():
            case ["cluster", *settings]:
                return self._cluster(settings)
            case ["start", *nodes]:
                return self._start(nodes)
            case ["stop", *nodes]:
                return self._stop(nodes)
            case ["flip", node, *seed]:
                return [f"damaged: {self._node(node).disk.rot(Random(int(seed[0]) if seed else 1))}"]
            case ["leaders", *_]:
                return self._leaders()
            case ["nodes", *_]:
                return self._nodes()
            case [name, *_] if name.endswith("?"):
                return self._show(self._actor(name[:-1]))
            case ["crash", *nodes]:
                for node in nodes:
                    self._node(node).crash()
            case ["wipe", node, *_]:
                self._node(node).wipe()
            case ["pause", node, *_]:
                self._node(node).pause()
            case ["resume", node, *_]:
                self._node(node).resume()
            case ["clock", node, seconds, *_]:
                self._node(node).wall_offset_ms += int(float(seconds) * 1000)
            case ["configure", node, window, *_]:
                self._node(node).configure(Window(count=int(window.removeprefix("window="))).rules())
            case ["disk", node, state, *_]:
                self._set_disk(self._node(node).disk, state)
            case ["cut", one, other, *_]:
                self.world.network.cut(ways_between([int(one)], [int(other)]))
            case ["one-way", source, target, *_]:
                self.world.network.cut([(int(source), int(target))])
            case ["isolate", node, *_]:
                self.world.network.cut(self.world.network.ways_of([int(node)]))
            case ["heal", *_]:
                self.world.network.heal()
            case ["loss", share, *_]:
                self.world.network.weather = Weather(loss=float(share))
            case ["drop", what, *_]:
                self.world.network.is_dropped = _is_snapshot if what == "snapshots" else None
            case ["wait", seconds, *_]:
                self.world.clock.run_for(float(seconds))
            case [_, _, *_]:
                return self._act(words)
            case _:
                raise ScenarioError(f"a scenario's command must be listed in docs/develop/simulator.md, got {text!r}")
        return []

    def end(self) -> None:
        """Checks the nodes' states at the end of a story. Raises ScenarioError if the observer has seen a violation."""
        if self.world.observer.violations:
            raise ScenarioError("; ".join(map(str, self.world.observer.violations)))
        for node in self.world.nodes:
            node.walk()

    # --- the cluster ------------------------------------------------------------------------------------------------

    def _cluster(self, words: list[str]) -> list[str]:
        wanted = dict(word.split("=", 1) for word in words)
        window = wanted.get("window")
        is_short = wanted.get("memory") == "short"
        changes: dict[str, object] = {
            "nodes": int(wanted.get("nodes", 3)),
            "shards": int(wanted.get("shards", 1)),
            "window": Window(count=None if window is None else int(window), is_memory_short=is_short),
            "eviction": wanted.get("eviction", "noeviction"),
            "snapshot_log_bytes": int(wanted.get("snapshot_bytes", 10**9)),
            "snapshot_log_s": float(wanted.get("snapshot_s", 600)),
            "weather": Weather(),
            "has_operator": False,
            "strays": 0,
            "stored_bytes": int(wanted.get("stored", 0)),
            "storage": UNSET,
            "wait_s": float(wanted.get("wait", limits.FAILOVER_WAIT_S)),
            "lease_share": float(wanted.get("leases", 0)),
            "drift": 0.0,
            "is_steady": True,
            "dropped_drafts": 0.0,
            "delayed_scripts": 0.0,
            "turn_s": 0.0001,
            "fault_kinds": ("crash",),
        }
        self._world = World(Options(int(wanted.get("seed", 1)), changes=changes))
        self.world.begin()
        self.world.clock.run_for(2.0)
        return self._leaders()

    def _node(self, word: str) -> SimNode:
        return self.world.nodes[int(word) - 1]

    def _start(self, words: list[str]) -> list[str]:
        for word in words:
            self._node(word).start()
        self.world.clock.run_for(0.5)
        return [
            f"node {word} refuses: {node.lost_because}"
            for word in words
            if (node := self._node(word)).lost_because and not node.is_alive
        ]

    def _stop(self, words: list[str]) -> list[str]:
        for word in words:
            self._node(word).leave(partial(self._on_left, self._node(word)))
        self.world.clock.run_for(ANSWER_S, lambda: not any(self._node(word).is_alive for word in words))
        return [f"node {word} waits with its stop" for word in words if self._node(word).is_alive]

    def _on_left(self, node: SimNode) -> None:
        node.stop()
        self.world.clock.after(0.1, node.finish_stop)

    def _set_disk(self, disk: Disk, state: str) -> None:
        disk.heal()
        match state:
            case "full" | "stuck" | "failing":
                setattr(disk, f"is_{state}", True)
            case "slow":
                disk.sync_s = (0.3, 0.4)
            case "well":
                pass
            case other:
                raise ScenarioError(f"a disk's state must be full, stuck, failing, slow or well, got {other!r}")
        self.world.clock.run_for(0.2)  # a tick: the node checks its disk

    # --- what is seen -----------------------------------------------------------------------------------------------

    def _leaders(self) -> list[str]:
        world = self.world
        self.world.clock.run_for(LEADERS_S, lambda: world.is_led(world.nodes))
        lines = []
        for shard in range(world.swarm.shards):
            leader = world.leader_of(shard, world.nodes)
            if leader is None or leader.engine is None:
                lines.append(f"shard {shard}: no leader")
            else:
                lines.append(
                    f"shard {shard}: node {leader.id} leads in term {leader.engine.shards[shard].replica.term}"
                )
        return lines

    def _nodes(self) -> list[str]:
        lines = []
        for node in self.world.nodes:
            if node.engine is None:
                why = "waits, refused by the others" if node.is_alive else f"down, {node.lost_because or 'crashed'}"
                lines.append(f"node {node.id}: {why}")
                continue
            state = "paused" if node.is_paused else "up"
            unready = "; ".join(node.engine.unready())
            lines.append(f"node {node.id}: {state}" + (f", not ready: {unready}" if unready else ""))
            lines += [f"  {warning}" for warning in node.engine.warnings().values()]
            for shard in node.engine.shards:
                replica = shard.replica
                status = replica.raft.status()
                lines.append(
                    f"  shard {shard.number}: {_ROLES[replica.role]}, applied {replica.applied_index}, log "
                    f"{status['first']}..{status['last']}, snapshot {shard.keeper.last_index}, "
                    f"installed {shard.install.installed}, {replica.machine.store.messages} messages"
                )
        return lines

    # --- clients ----------------------------------------------------------------------------------------------------

    def _actor(self, name: str) -> _Actor:
        return self._actors.setdefault(name, _Actor())

    def _act(self, words: list[str]) -> list[str]:
        actor = self._actor(words[0])
        verb = " ".join(words[1:])
        if words[1].startswith("@"):
            return self._connect(actor, words[0], self._node(words[1][1:]))
        connection = actor.connection
        if connection is None:
            raise ScenarioError(f"{words[0]} is not connected: the scenario must connect this client first")
        match verb:
            case "hangs up":
                connection.hang_up()
                actor.connection = None
            case "vanishes":
                connection.vanish()
                actor.connection = None
            case "stops reading":
                connection.stop_reading()
            case "reads on":
                connection.read_again()
                self.world.clock.run_for(0.3)
            case _:
                raise ScenarioError(
                    f"a scenario's command must be listed in docs/develop/simulator.md, got {' '.join(words)!r}"
                )
        self.world.clock.run_for(0.01)
        return []

    def _connect(self, actor: _Actor, name: str, node: SimNode) -> list[str]:
        if node.engine is None:
            return ["refused"]

        def on_closed() -> None:
            actor.arrived.append("(connection closed)")
            actor.connection = None

        def on_reply(reply: object) -> None:
            actor.arrived.append(self._text(actor, reply))

        actor.connection = SimConnection(self.world.clock, self._random, node, name, on_reply, on_closed)
        return []

    def _say(self, actor: _Actor, text: str, waits: bool) -> list[str]:
        if actor.connection is None:
            return ["(not connected)"]
        began, had = self.world.clock.now, len(actor.arrived)
        for one in text.split(";"):
            words = [actor.last if word == "last" else _expanded(word) for word in shlex.split(one)]
            actor.connection.send(command(*[word.encode() for word in words]))
        if not waits:
            return []
        expected = had + text.count(";") + 1
        if not self.world.clock.run_for(ANSWER_S, lambda: len(actor.arrived) >= expected):
            return [*self._show(actor), f"(no answer in {ANSWER_S:g} s)"]
        waited = self.world.clock.now - began
        self.world.clock.run_for(0.02)
        return [*self._show(actor), *([f"(after {waited:.1f} s)"] if waited >= 0.1 else [])]

    def _show(self, actor: _Actor) -> list[str]:
        self.world.clock.run_for(0.05)
        arrived, actor.arrived = actor.arrived, []
        return arrived or ["(nothing)"]

    def _text(self, actor: _Actor, reply: object) -> str:
        for id_ in _ID.findall(_plain(reply)):
            if tuple(map(int, id_)) > tuple(map(int, actor.last.split("-"))):
                actor.last = "-".join(id_)
        text = _CLIENT_ID.sub("id: ID", _plain(reply))
        return _ID.sub(lambda match: f"{(int(match[1]) - EPOCH_MS) / 1000:.3f}-{match[2]}", text)


def _is_snapshot(_: Way, message: PeerMessage) -> bool:
    return type(message) is RaftMessage and Raft.peek(message.data)[0] == _MSG_SNAPSHOT


def _expanded(word: str) -> str:
    """Expands a word such as `x*1000` to a thousand x. Any other word stays as it is."""
    repeated = re.fullmatch(r"(\w)\*(\d+)", word)
    return repeated[1] * int(repeated[2]) if repeated else word


def _plain(reply: object) -> str:
    match reply:
        case None:
            return "(nil)"
        case bytes():
            text = reply.decode(errors="backslashreplace")
            return text if len(text) <= _SHOWN_BYTES else f"{text[:8]}... ({len(text)} bytes)"
        case hiredis.ReplyError():
            return f"(error) {reply}"
        case int():
            return f"(integer) {reply}"
        case list() | tuple():
            return "[" + ", ".join(map(_plain, reply)) + "]"
        case dict():
            return "{" + ", ".join(f"{_plain(key)}: {_plain(value)}" for key, value in reply.items()) + "}"
    return str(reply)
