"""Seeded bugs: each plants one mistake that systems of this kind have really made, while its `with` lasts.

Bugs that patch the server's code live only in the tests, and never ship. `test_mutants.py` proves that the simulator
finds each of them; a simulator that cannot fail proves nothing.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from unittest.mock import Mock, patch

from riverbus._native import Log
from riverbus.commands import Publish
from riverbus.core.consensus.batch_numbers import SEQ_MASK
from riverbus.core.consensus.clocks import Clocks
from riverbus.core.consensus.config_agreement import ConfigAgreement
from riverbus.core.consensus.forwarded_writes import ForwardedWrites
from riverbus.core.consensus.group_commit import GroupCommit, ShardTurns
from riverbus.core.consensus.replica import Replica
from riverbus.core.consensus.route import Route, Target
from riverbus.core.engine import Engine
from riverbus.core.ports.interfaces import ReadResult
from riverbus.core.ports.results import BatchResult
from riverbus.core.ports.writes import Write
from riverbus.core.sessions.registry import Registry
from riverbus.core.state.channels.history import View
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import Restore
from riverbus.core.turn.peer_inbox import PeerInbox
from riverbus.limits import LINGER_S
from riverbus.messages import Message, MessageId, NotAccepted, Repeated
from riverbus.messages.peer import CheckedForward
from riverbus.sim.disk import Disk, SimIdentity
from riverbus.sim.planted_bugs import skipped_fsync, unchecked_vote
from riverbus.sim.swarm import Weather, Window

NO_DISK = {"stored_bytes": 0}  # for runs that are not about history on disk, which takes longer


@contextmanager
def fsync_skipped() -> Iterator[None]:
    """What was reported as on disk was in the page cache: a power loss takes the whole log."""

    def power_loss(disk: Disk, seed: int) -> None:
        disk.log.crash(seed)
        disk.log = Log.in_memory(seed)

    with patch.object(Disk, "power_loss", power_loss):
        yield


def answer_now(route: Route, seq: int, write: Write, results: list[object]) -> None:
    """The client gets these results. The write is not sent again, and nobody hears how it ends."""
    # The route charges no final write. Otherwise its invariants would end the run before a checker sees the loss.
    route._flying[seq].charge_bytes -= write.charge_bytes
    route.flying_bytes -= write.charge_bytes
    route.pending_bytes -= write.charge_bytes
    write.charge_bytes = 0
    write.results, write.is_final = results, True
    write.done(write)
    write.done, write.client = lambda _: None, Mock(id=0, is_closed=True, published=0, published_bytes=0)


@contextmanager
def acknowledged_before_quorum() -> Iterator[None]:
    """A publish is answered when it is in the leader's log, before anyone else has it."""
    on_proposed = Route.on_proposed

    def hasty(route: Route, seq: int, index: int) -> None:
        batch = route._flying.get(seq := seq & SEQ_MASK)
        on_proposed(route, seq, index)
        if batch is None or seq not in route._flying:
            return
        if all(type(each) is Publish and each.style != "id" for each in batch.commands):  # ids are not known yet
            for write in batch.writes:
                answer_now(route, seq, write, [Repeated(0, len(each.payloads)) for each in write.commands])

    with patch.object(Route, "on_proposed", hasty):
        yield


@contextmanager
def order_swapped_in_a_batch() -> Iterator[None]:
    """Two publishes of one turn change places."""
    next_batch = Route.next_batch

    def swapping(route: Route, target: Target) -> tuple[int, bytes] | None:
        if len(route._queue) > 1:
            route._queue[0], route._queue[1] = route._queue[1], route._queue[0]
        return next_batch(route, target)

    with patch.object(Route, "next_batch", swapping):
        yield


@contextmanager
def retained_message_dropped() -> Iterator[None]:
    """One message in fifty is not found by reads of a range."""
    read = View.range

    def lossy(view: View, *args: Any) -> list[Message]:
        return [message for message in read(view, *args) if message.id.ms % 50]

    with patch.object(View, "range", lossy):
        yield


@contextmanager
def resume_off_by_one() -> Iterator[None]:
    """A cursor reads on one message too late."""
    read_after = StateMachine.read_after

    def late(machine: StateMachine, name: bytes, after: MessageId, *args: Any, **options: Any) -> ReadResult:
        return read_after(machine, name, after.next() if after.ms else after, *args, **options)

    with patch.object(StateMachine, "read_after", late):
        yield


@contextmanager
def read_without_barrier() -> Iterator[None]:
    """A read is served from whatever the local replica has."""

    await_read_index, of_commands = Engine.await_read_index, ("riverbus.core.handlers", "riverbus.core.sessions")

    def at_once(engine: Engine, shards: Sequence[int], done: Callable[[None], None], **options: bool) -> None:
        if getattr(getattr(done, "func", done), "__module__", "").startswith(of_commands):
            done(None)
        else:
            await_read_index(engine, shards, done, **options)

    with patch.object(Engine, "await_read_index", at_once):
        yield


@contextmanager
def forwarded_in_any_term() -> Iterator[None]:
    """A leader proposes what was forwarded to it in an earlier term. Its sender sends it again, for it seems lost."""
    on_forward = PeerInbox._on_forward

    def lenient(inbox: PeerInbox, peer: int, forward: CheckedForward) -> None:
        on_forward(inbox, peer, forward._replace(term=inbox._shard(forward.shard).replica.term))

    with patch.object(PeerInbox, "_on_forward", lenient):
        yield


@contextmanager
def forward_duplicated() -> Iterator[None]:
    """A leader takes a node's batch again when that is sent again, after a link was reset."""
    with patch.object(ForwardedWrites, "_is_next", lambda *_: True):
        yield


@contextmanager
def forward_sent_once() -> Iterator[None]:
    """What a reset link has lost is not sent again, so it waits until its time is over."""
    with patch.object(Route, "send_again", lambda _: None):
        yield


@contextmanager
def majority_believed(has_majority: bool) -> Iterator[None]:
    """Without it, commands fail during an election. With it, a node that is cut off keeps its clients waiting."""
    with patch.object(ShardTurns, "has_majority", has_majority):
        yield


@contextmanager
def gap_not_announced() -> Iterator[None]:
    """A subscriber that the window has passed is not told so."""
    read_after = StateMachine.read_after

    def silent(machine: StateMachine, *args: Any, **options: Any) -> ReadResult:
        return read_after(machine, *args, **options)._replace(gap_until=None)

    with patch.object(StateMachine, "read_after", silent):
        yield


@contextmanager
def gap_announced_too_far() -> Iterator[None]:
    """A subscriber is told of a gap up to the newest message, and what is retained is not delivered."""
    read_after = StateMachine.read_after

    def generous(machine: StateMachine, name: bytes, *args: Any, **options: Any) -> ReadResult:
        result = read_after(machine, name, *args, **options)
        if result.gap_until is None:
            return result
        last = machine.last_id(name)
        return ReadResult(last, [], last, False)

    with patch.object(StateMachine, "read_after", generous):
        yield


@contextmanager
def subscribers_forgotten_at_install() -> Iterator[None]:
    """What a snapshot brought is not delivered to those who subscribe on its node."""
    with patch.object(Registry, "on_state_replaced", lambda *_: None):
        yield


@contextmanager
def snapshot_loses_last_ids() -> Iterator[None]:
    """A restored state does not know its channels' last ids: subscribers miss messages, and are told of no gap."""
    finish = Restore.finish

    def forgetful(restore: Restore) -> StateMachine:
        machine = finish(restore)
        machine.time_ms = 0
        for name in list(machine.names()):
            channel = machine.store.get(name)
            if channel is not None and channel.length < 3:
                channel.last_ms = channel.last_seq = 0
        return machine

    with patch.object(Restore, "finish", forgetful):
        yield


@contextmanager
def wiped_node_keeps_its_name() -> Iterator[None]:
    """Nobody remembers incarnations: a node that lost its directory takes part again under its old name."""
    init = SimIdentity.__init__

    def forgetful(identity: SimIdentity, node: int, random: Any) -> None:
        init(identity, node, random)
        identity.incarnation = node

    with patch.object(SimIdentity, "__init__", forgetful):
        yield


@contextmanager
def entry_applied_differently() -> Iterator[None]:
    """A replica's state depends on something beside its log: here, on which node it is."""
    apply = Replica._apply

    def partial(replica: Replica, committed: list[tuple[int, int, int, bytes]]) -> None:
        if replica.node == 2:
            committed = [(i, t, k, b"" if i % 40 == 0 else d) for i, t, k, d in committed]
        apply(replica, committed)

    with patch.object(Replica, "_apply", partial):
        yield


@contextmanager
def receivers_counted_as_outcome() -> Iterator[None]:
    """A publish that the state machine refused, or that nobody here receives, is answered as if it never was."""
    on_applied = Route.on_applied

    def wrong(route: Route, applied: BatchResult) -> None:
        if (seq := applied.seq) % 50 == 0 and seq in route._flying:
            route._fail(seq, NotAccepted("lost"))
            return
        on_applied(route, applied)

    with patch.object(Route, "on_applied", wrong):
        yield


@contextmanager
def one_configuration_holds() -> Iterator[None]:
    """A leader brings the channel rules of its own configuration, whatever those of the other nodes say."""

    def wrong(agreement: ConfigAgreement) -> None:
        agreement.rules = agreement._settings.rules

    with patch.object(ConfigAgreement, "_count", wrong):
        yield


@contextmanager
def own_clock_is_the_time() -> Iterator[None]:
    """A leader's entries are of the time that its machine's clock shows."""
    with patch.object(Clocks, "stamp", lambda clocks, _: clocks._timers.wall_ms):
        yield


@contextmanager
def corrections_are_ignored() -> Iterator[None]:
    """No leader proposes a step, so the time of day needs hours to reach corrected clocks."""
    with patch.object(Clocks, "_maybe_step", lambda *_: None):
        yield


@contextmanager
def slowest_clock_is_the_time() -> Iterator[None]:
    """A leader takes the lowest of the nodes' clocks for the right one: the time waits for it."""

    def stamp(clocks: Clocks, _: int) -> int:
        offsets = [offset for offset in clocks._offsets.values() if offset is not None]
        return int(clocks._timers.now * 1000 + min([clocks._own_offset(), *offsets]))

    with patch.object(Clocks, "stamp", stamp):
        yield


@contextmanager
def deadline_computed_twice() -> Iterator[None]:
    """Whether a wait is over is computed in another way than when its timer fires: floats round the two apart."""
    is_waiting = GroupCommit.is_waiting

    def rounded(group_commit: GroupCommit, now: float, is_settled: bool, queued_bytes: int) -> bool:
        until = group_commit._linger_until
        if until is not None and now - (until - LINGER_S) < LINGER_S:
            now = min(now, math.nextafter(until, 0.0))
        return is_waiting(group_commit, now, is_settled, queued_bytes)

    with patch.object(GroupCommit, "is_waiting", rounded):
        yield


@dataclass(frozen=True)
class Mutant:
    """A seeded bug, with the conditions under which it is searched for.

    `rules` names the checkers that may find it. `changes` has what it needs beyond `mutant_search.PLAIN`, as fields of
    the swarm. `setting` patches in a harmless condition that no field has. It also holds in the run without the bug.
    """

    plant: Callable[[], AbstractContextManager[None]]
    rules: tuple[str, ...]
    changes: dict[str, object] = field(default_factory=dict)
    setting: Callable[[], AbstractContextManager[None]] = nullcontext


_FAULTY = {"fault_kinds": ("crash", "crash_all", "isolate", "halves", "pause"), "fault_pace_s": 1.0}


def _waiting(fault: str) -> dict[str, object]:
    return {"nodes": 3, "window": Window(), "weather": Weather(), "wait_s": 10.0, "fault_kinds": (fault,)}


_RESETS = _waiting("reset") | {"publishes_per_s": 300.0, "fault_pace_s": 1.0}
# A forward is nearly always on its way, and the cluster is well for long enough after a reset.
_RARE_RESETS = _waiting("reset") | {
    "weather": Weather(delay_s=(0.007, 0.009)),
    "publishers": 3,
    "publishes_per_s": 100.0,
    "burst": 1,
    "fault_pace_s": 3.0,
}
# A node leads again before a slow link has brought what was forwarded to it.
_HANDOVERS = {"fault_kinds": ("clog", *["handover"] * 30), "fault_pace_s": 0.05, "payload_bytes": 16, "shards": 1}
_SNAPSHOTS = {"fault_kinds": ("crash", "isolate"), "fault_pace_s": 2.0, "snapshot_log_bytes": 2_000}
# A node gets a snapshot while it has subscribers, and their channel soon has another message.
_INSTALLS = _SNAPSHOTS | _waiting("isolate") | {"fault_pace_s": 5.0, "channels": 1, "has_non_durable_subscribers": True}
_BLACKOUTS = _waiting("crash_all") | {"fault_pace_s": 4.0}
# Most batches have one publish, and half of those ask for no id.
_LONE_PUBLISHES = {"burst": 1, "publishers": 3, "retries": False, "fault_pace_s": 2.0}
_CLOCKS = {"fault_kinds": ("clock_jump",), "fault_pace_s": 1.0, "nodes": 3, "drift": 0.0}

MUTANTS: dict[str, Mutant] = {
    "fsync skipped": Mutant(fsync_skipped, ("C1", "C12", "C13", "C14"), {**_FAULTY, "nodes": 3}),
    "sync reported too soon": Mutant(skipped_fsync, ("C13", "C14"), _BLACKOUTS),
    "vote not remembered": Mutant(unchecked_vote, ("C12", "C13"), {**_FAULTY, "nodes": 5}),
    "acknowledged before quorum": Mutant(
        acknowledged_before_quorum, ("C1", "C10"), _waiting("isolate") | _LONE_PUBLISHES
    ),
    "order swapped in a batch": Mutant(order_swapped_in_a_batch, ("C9",), {"in_flight": 64, "burst": 20}),
    "retained message dropped": Mutant(retained_message_dropped, ("C1", "C10")),
    "resume off by one": Mutant(resume_off_by_one, ("C6", "C7")),
    "read without barrier": Mutant(read_without_barrier, ("C10",)),
    "forwarded in any term": Mutant(
        forwarded_in_any_term,
        ("C3", "C9"),
        {**_HANDOVERS, "drift": 0.0, "nodes": 3, "publishers": 3, "in_flight": 64, "window": Window()},
    ),
    "forward duplicated": Mutant(forward_duplicated, ("C3",), _RESETS),
    "forward sent once": Mutant(forward_sent_once, ("P4",), _RARE_RESETS),
    "commands fail during an election": Mutant(partial(majority_believed, False), ("P6",), _waiting("pause")),
    "a node that is cut off waits": Mutant(partial(majority_believed, True), ("P4",), _waiting("isolate")),
    "gap not announced": Mutant(gap_not_announced, ("C6", "C7"), {"window": Window(count=3)}),
    "gap announced too far": Mutant(gap_announced_too_far, ("C6",), {"window": Window(count=3)}),
    "subscribers forgotten at install": Mutant(
        subscribers_forgotten_at_install, ("C6", "C7", "C15"), {**_SNAPSHOTS, "nodes": 3}
    ),
    "snapshot loses last ids": Mutant(snapshot_loses_last_ids, ("C6", "C7"), _INSTALLS | {"window": Window(count=1)}),
    "wiped node keeps its name": Mutant(
        wiped_node_keeps_its_name,
        ("C1", "C12", "C13"),
        {"fault_kinds": ("wipe", "crash", "halves"), "fault_pace_s": 1.0, "nodes": 3},
    ),
    "entry applied differently": Mutant(entry_applied_differently, ("C12",), {"nodes": 3}),
    "one configuration holds": Mutant(
        one_configuration_holds, ("C1", "C10"), {"nodes": 3, "strays": 1, "window": Window()}
    ),
    "own clock is the time": Mutant(own_clock_is_the_time, ("C19",), _CLOCKS),
    "corrections are ignored": Mutant(corrections_are_ignored, ("C41",), _CLOCKS),
    "slowest clock is the time": Mutant(slowest_clock_is_the_time, ("C20",), {**_CLOCKS, "fault_pace_s": 6.0}),
    "deadline computed twice": Mutant(deadline_computed_twice, ("P4",), {"publishers": 3, "turn_s": 0.0003}),
    "accepted publish answered as refused": Mutant(receivers_counted_as_outcome, ("C2",), {"retries": False}),
}
