"""Seeded bugs of changing members; see mutants.py."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Set
from contextlib import contextmanager
from typing import Any, cast
from unittest.mock import patch

from riverbus._native import ENTRY_CONF_CHANGE, Log, Raft
from riverbus.commands import MembershipSet
from riverbus.core.cluster import group_reconciler
from riverbus.core.cluster.drain import Drain
from riverbus.core.consensus.conf_change import CatchUpTracker, ConfChange, RaftGroup, Transfer, Want, next_step
from riverbus.core.consensus.members import Electorate
from riverbus.core.consensus.replica import Replica
from riverbus.core.consensus.shard import BOOTSTRAP_INDEX
from riverbus.core.model.membership import Membership, from_bytes
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.messages.peer import PeerMessage, RaftMessage
from riverbus.sim.disk import Disk
from riverbus.sim.network import SimLinks
from riverbus.sim.swarm import DRAIN_KINDS, Weather, Window
from tests.malformed.protobuf import SNAPSHOT, Tree, encoded, fields_of
from tests.native.raft.cluster import make_raft
from tests.native.raft.test_messages import APPEND, VOTE, entry, message
from tests.sim import member_stories as stories
from tests.sim.memory_mutants import MINORITIES
from tests.sim.mutants import Mutant

_MSG_SNAPSHOT = 7
_NORMAL = 0  # the kind of an entry
_LEARNERS = 2  # a field of a membership
_CHANGING: dict[str, object] = {
    "has_operator": True,
    "nodes": 3,
    "fault_kinds": ("wipe", "crash", "isolate"),
    "fault_pace_s": 2.0,
}
LEAVING: dict[str, object] = {
    "nodes": 3, "fault_kinds": DRAIN_KINDS, "fault_pace_s": 2.0, "has_operator": False, "has_upgrade": False,
    "weather": Weather(), "window": Window(), "drift": 0.0, "streams": 0, "members": 0, "turn_s": 0.001,
}  # fmt: skip


@contextmanager
def last_writer_wins() -> Iterator[None]:
    """A change of the members takes effect whatever came since it began."""

    def membership_set(space: Keyspace, command: MembershipSet) -> int:
        space.tables.membership = from_bytes(command.table)
        return 1

    with patch.dict("riverbus.core.state.machine._APPLIERS", {MembershipSet: membership_set}):
        yield


@contextmanager
def removed_before_another_is_added() -> Iterator[None]:
    """A voter that is to go goes at once, and its successor gets its vote in a later change."""

    def hasty(group: RaftGroup, wants: Mapping[int, Want], ripe: Set[int]) -> ConfChange | Transfer | None:
        drain = group.voters - wants.keys() - {group.node}
        if drain and not group.voters_outgoing and group.has_committed_in_term:
            return ConfChange([("remove", min(drain))])
        return next_step(group, wants, ripe)

    with patch.object(group_reconciler, "next_step", hasty):
        yield


@contextmanager
def promoted_at_once() -> Iterator[None]:
    """A newcomer gets its vote before it has the log."""
    with patch.object(CatchUpTracker, "poll", lambda _, group, fit: frozenset(group.progress)):
        yield


@contextmanager
def old_lifes_id_again() -> Iterator[None]:
    """A node whose disk is lost comes back with an empty one as the peer that it was."""

    def replace(membership: Membership, node: int) -> Membership:
        row = membership.member_of(node)
        return membership if row is None else membership._change(row, incarnation="")

    with patch.object(Membership, "replace", replace):
        yield


@contextmanager
def joint_never_left() -> Iterator[None]:
    """The entry that ends a change of the voters is taken for one of those without a meaning."""
    apply = Replica._apply

    def blind(replica: Replica, committed: list[tuple[int, int, int, bytes]]) -> None:
        entries = [
            (index, term, _NORMAL if kind == ENTRY_CONF_CHANGE and not data else kind, data)
            for index, term, kind, data in committed
        ]
        apply(replica, entries)

    with patch.object(Replica, "_apply", blind):
        yield


@contextmanager
def snapshot_without_its_receiver() -> Iterator[None]:
    """A newcomer is sent a snapshot from before it was added, whose group lacks it."""
    send = SimLinks.send

    def older(links: SimLinks, peer: int, message: PeerMessage) -> None:
        if type(message) is RaftMessage and Raft.peek(message.data)[0] == _MSG_SNAPSHOT:
            message = RaftMessage(message.shard, _without(peer, message.data))
        send(links, peer, message)

    with patch.object(SimLinks, "send", older):
        yield


def _without(peer: int, data: bytes) -> bytes:
    """The message, with a membership (Snapshot.metadata.conf_state) whose learners lack the peer."""
    tree = fields_of(data)
    [group] = _inner(_inner(_inner(tree, SNAPSHOT)[0], 2)[0], 1)
    group[:] = [field for field in group if field[0] != _LEARNERS or field[2] != peer]
    return encoded(tree)


def _inner(tree: Tree, number: int) -> list[Any]:
    return [field[2] for field in tree if field[0] == number]


@contextmanager
def learners_counted() -> Iterator[None]:
    """A learner that has an entry counts for the majority of the voters."""

    def held(group: Electorate, places: Mapping[int, int]) -> int:
        having = [
            sorted((places.get(peer, 0) for peer in (*half, *group.learners)), reverse=True) for half in group.halves
        ]
        return min(each[len(half) // 2] for each, half in zip(having, group.halves, strict=True))

    with patch.object(Electorate, "held", held):
        yield


@contextmanager
def away_not_asked() -> Iterator[None]:
    """A node that is told to stop does so, whoever else is away."""

    def go_at_once(drain: Drain, edit: Callable[[Membership], Membership]) -> None:
        drain.has_begun = True

    with patch.object(Drain, "_change", go_at_once):
        yield


@contextmanager
def commit_index_not_stored() -> Iterator[None]:
    """A power loss leaves entries on a disk, and not the commit index that came with them."""

    def power_loss(disk: Disk, seed: int) -> None:
        crashed = disk.log.crash(seed)
        disk.log = _uncommitted(crashed, disk.identity.node, seed) or crashed.crash(seed)

    with patch.object(Disk, "power_loss", power_loss):
        yield


def _uncommitted(log: Log, node: int, seed: int) -> Log | None:
    """The log as a follower writes it that gets all entries at once, before they are committed.

    None for a log that was cut, and for one of a candidate, which is no follower.
    """
    new, start = Log.in_memory(seed), BOOTSTRAP_INDEX
    for group in log.groups():
        if log.first_index(group) != start + 1:
            return None
        raft = make_raft(log, node, group=group, applied=start)
        term, vote, _, last, _ = raft.hard_state()
        if vote in (0, node):
            return None
        Raft.bootstrap(new, group, cast("list[int]", raft.status()["voters"]))
        follower = make_raft(new, node, group=group, applied=start)
        heard = {"to": node, "sender": vote, "term": term, "log_term": term, "index": last + 1}
        follower.step(message(type=VOTE, **heard), vote)
        entries = [entry(index, *log.entry(group, index)) for index in range(start + 1, last + 1)]
        heard |= {"log_term": start, "index": start, "commit": start}
        follower.step(message(type=APPEND, entries=entries, **heard), vote)
        while follower.ready() is not None:
            pass
    new.flush()
    new.sync()
    return new


MEMBER_MUTANTS: dict[str, Mutant] = {
    "last writer wins": Mutant(last_writer_wins, ("M7",), _CHANGING),
    "removed before another is added": Mutant(removed_before_another_is_added, ("M6",), _CHANGING),
    "promoted at once": Mutant(promoted_at_once, ("M1",), _CHANGING),
    "an old life's id again": Mutant(old_lifes_id_again, ("M4",), _CHANGING),
    "joint never left": Mutant(joint_never_left, ("C15",), _CHANGING),
    "snapshot without its receiver": Mutant(snapshot_without_its_receiver, ("C15",), _CHANGING),
    "commit index not stored": Mutant(
        commit_index_not_stored, ("C13",), {"shards": 1, "nodes": 3, "has_operator": False, "fault_kinds": ("crash",)}
    ),
    "learners counted": Mutant(
        learners_counted, ("M2",), {**MINORITIES, "has_operator": True, "fault_kinds": ("reset",)}
    ),
    "away not asked": Mutant(away_not_asked, ("P5",), LEAVING),
}
DIRECTED_MEMBER_MUTANTS = {removed_before_another_is_added: stories.a_learner_takes_the_vote_of_a_removed_node}
