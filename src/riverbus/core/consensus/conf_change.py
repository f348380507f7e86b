"""Plans Raft configuration changes, which move a shard's group toward the target membership one step at a time.

Once a second, the shard's leader calls `next_step` and carries out the result. The step depends only on the group's
current state, not on a stored plan. A new leader therefore continues where the previous leader stopped, and a change
can be reversed halfway through.

The steps follow these rules:

- A new member joins as a learner. It is promoted to voter once it has kept up with the leader for several seconds.
- Promotions and demotions happen in a single change. A departing voter stays until its replacement has caught up, so
  that a group of three voters never drops to two.
- The number of voters moves between odd numbers: 1, 3, 5. Four voters, for example, tolerate no more failures than
  three.
- A leader that is due to leave transfers its leadership first.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from typing import Literal, NamedTuple

import msgspec

from riverbus._native import Raft

CAUGHT_UP_ENTRIES = 100
_POLLS = 3  # a peer is ripe once this many consecutive polls have found it caught up

Want = Literal["voter", "learner"]


class Progress(msgspec.Struct, frozen=True):
    """What a leader knows of a peer's log."""

    matched: int  # it has the log up to here
    state: str  # "probe", "replicate" or "snapshot"
    pending_snapshot: int = 0  # a snapshot that it was sent, and has not confirmed


class RaftGroup(msgspec.Struct, frozen=True):
    """A Raft group as its leader sees it. Peers are named by their Raft ids."""

    node: int
    term: int
    last: int
    voters: frozenset[int]
    learners: frozenset[int]
    voters_outgoing: frozenset[int]  # during a change, the old voters: they decide too, until it ends
    has_committed_in_term: bool
    has_pending_conf: bool
    transferee: int | None
    progress: dict[int, Progress]


def read_group(raft: Raft) -> RaftGroup:
    return msgspec.convert(raft.status(), RaftGroup)


class ConfChange(NamedTuple):
    """A change of members, for `Raft.propose_conf`."""

    changes: list[tuple[str, int]]


class Transfer(NamedTuple):
    """The step that hands leadership to a peer."""

    peer: int


class CatchUpTracker:
    """Finds the peers that keep up with this leader."""

    def __init__(self) -> None:
        self._term = 0
        self._polls: dict[int, int] = {}

    def poll(self, group: RaftGroup, fit: Set[int]) -> frozenset[int]:
        """Returns the peers that have kept up with the leader's log for long enough to become voters.

        Call it once a second. `fit` are the peers that are linked and lack nothing else.
        """
        before = self._polls if group.term == self._term else {}
        self._term = group.term
        self._polls = {
            peer: before.get(peer, 0) + 1
            for peer, progress in group.progress.items()
            if peer in fit and _keeps_up(progress, group.last)
        }
        return frozenset(peer for peer, polls in self._polls.items() if polls >= _POLLS)


def _keeps_up(progress: Progress, last: int) -> bool:
    # Raft goes on probing a peer that has all until the next entry, which may be long in coming.
    is_behind = progress.matched + CAUGHT_UP_ENTRIES < last
    return progress.matched == last or (progress.state == "replicate" and not is_behind)


def next_step(group: RaftGroup, wants: Mapping[int, Want], ripe: Set[int]) -> ConfChange | Transfer | None:
    """Returns the next change of members or of leader towards `wants`, or None if none is possible or needed.

    `wants` has the role of each Raft id; an id that is not in it must leave.
    """
    wanted = {peer for peer, want in wants.items() if want == "voter"}
    is_busy = group.has_pending_conf or group.transferee is not None
    if is_busy or not group.has_committed_in_term or not wanted:
        return None
    if group.voters_outgoing:
        return ConfChange([])  # the leader that began the change died before it could end it
    heirs = group.voters & wanted & ripe
    if group.node not in wanted and heirs:
        return Transfer(max(heirs, key=lambda peer: (group.progress[peer].matched, -peer)))
    if missing := wants.keys() - group.voters - group.learners:
        return ConfChange([("learner", min(missing))])  # one at a time: none of them may ever come up
    voters = _next_voters(group, wanted, ripe)
    healthy = ripe | {group.node}
    if voters != group.voters and _has_majority(group.voters, healthy) and _has_majority(voters, healthy):
        leaving = [(str(wants.get(peer, "remove")), peer) for peer in sorted(group.voters - voters)]
        return ConfChange([("voter", peer) for peer in sorted(voters - group.voters)] + leaving)
    if unwanted := group.learners - wants.keys():
        return ConfChange([("remove", min(unwanted))])
    return None


def _next_voters(group: RaftGroup, wanted: Set[int], ripe: Set[int]) -> Set[int]:
    """Returns the voters that the group should have after its next change: an odd number, where possible."""
    me = group.node
    staying = [me, *sorted(group.voters & wanted - {me})]
    newcomers = sorted(group.learners & wanted & ripe, key=lambda peer: (-group.progress[peer].matched, peer))
    leaving = sorted(group.voters - wanted - {me}, key=lambda peer: (peer not in ripe, peer))
    usable = staying + newcomers
    number = max(len(usable), min(len(group.voters), len(wanted)))
    if wanted == set(usable):
        return wanted
    if len(wanted) == 1:
        number = 3  # the leader is to go, and its heir needs a vote first; without others they are two for a moment
    elif number % 2 == 0 and number != len(group.voters):
        number = max(number - 1, len(staying))
    return set((usable + leaving)[:number])


def _has_majority(voters: Set[int], healthy: Set[int]) -> bool:
    return 2 * len(voters & healthy) > len(voters)
