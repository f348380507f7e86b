"""Maintains the time of each shard, in a way that no single machine's faulty clock can disturb.

Message IDs, retention ages and key expiry all use the timestamp that the leader writes into each entry. If that were
the leader's wall clock, one wrong clock could expire data too early. A shard's time therefore combines three sources:

- Monotonic clocks advance the time at the rate of real time, whichever node leads.
- The median of the nodes' wall clocks corrects a small difference gradually, by changing the rate by at most a tenth
  (DRAW). If a majority of the voters confirms a difference of more than CLOCK_STEP_MS, the leader proposes a
  `StepClock`, which corrects the time of day at once and preserves durations.
- A node that has just started learns the time from the nodes that already know it. Only after the whole cluster has
  started does a leader begin from the wall clocks, once it has heard from a majority of them.

Nodes keep and exchange the steady time, which no step changes (model/clock_steps.py). They add the steps that their own
replica has applied, so that a read never combines the time after a step with the deadlines from before it.

Nodes exchange their times every second, using an `Ask` message with the number CLOCK_ASK. A node whose answer cannot be
decoded counts as having answered, but contributes no clock.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

import msgspec

from riverbus.commands import StepClock
from riverbus.core.consensus.shard import Settings, Shard
from riverbus.core.loop.timers import Timers
from riverbus.core.model.clock_steps import ClockSteps
from riverbus.core.model.levels import CLOCK_STEPS
from riverbus.core.model.membership import name_of
from riverbus.core.ports.interfaces import Links
from riverbus.core.state.entries import encode_batch
from riverbus.limits import (
    CLOCK_APART_MS,
    CLOCK_IN_STEP_MS,
    CLOCK_LEADER_APART_MS_MAX,
    CLOCK_STEP_MS,
    RESTORE_GAP_AHEAD_MS,
    RESUME_AHEAD_MS_MAX,
)
from riverbus.messages.peer import Ask

CLOCK_ASK = 0  # the numbers of all other questions begin at 1
DRAW = 0.1  # how much faster or slower a shard's time may pass, as a share; messages live shorter or longer by that
_DRAW_MS = 10_000  # a smaller difference from the clocks is corrected more gently, so that time doesn't follow jitter
_DRAW_S = 0.5  # in so long a time gets at most a twentieth nearer to the clocks
_PERIOD_S = 1.0
_TRIP_MS_MAX = 2000  # an answer that took longer is ignored: it says too little
_RESTORED_MS = RESTORE_GAP_AHEAD_MS + CLOCK_APART_MS  # a time that is further ahead has another cause, too
_UNITS = ((86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1000, "s"))


class _ClockReading(msgspec.Struct, array_like=True):
    """A node's answer about its clocks. `times_ms` has each shard's steady time, or 0 if that is unknown."""

    asked_at: float  # from the question: the asker's monotonic clock
    wall_ms: int
    times_ms: list[int]


_encode = msgspec.msgpack.Encoder().encode
_decode_asked = msgspec.msgpack.Decoder(float).decode
_decode_reading = msgspec.msgpack.Decoder(_ClockReading).decode


class SteadyTime:
    """Milliseconds that pass with the monotonic clock, and approach another time without a jump."""

    __slots__ = ("_at", "_ms", "_rate", "next_draw_at")

    def __init__(self, now: float, ms: float) -> None:
        self._at = now
        self._ms = ms
        self._rate = 1000.0
        self.next_draw_at = now

    def ms(self, now: float) -> float:
        return self._ms + (now - self._at) * self._rate

    def draw(self, now: float, low: float, high: float) -> None:
        """Speeds this time up a little if it is below `low`, and slows it down if it is above `high`."""
        self._ms, self._at = self.ms(now), now
        self.next_draw_at = now + _DRAW_S
        behind = min(max(self._ms, low), high) - self._ms
        self._rate = 1000.0 * (1 + min(max(behind / _DRAW_MS, -DRAW), DRAW))

    def set_within(self, now: float, low: float, high: float) -> None:
        """Moves this time into the range from `low` to `high` at once."""
        self._ms, self._at = min(max(self.ms(now), low), high), now


class Clocks:
    """What a node knows of the other nodes' wall clocks and of the shards' times. The voters' clocks say what is right.

    An offset is how many milliseconds a wall clock is ahead of this node's monotonic one.
    """

    def __init__(self, settings: Settings, shards: Sequence[Shard], links: Links, timers: Timers) -> None:
        self._members = settings.members
        self._shards = shards
        self._links = links
        self._timers = timers
        self._offsets: dict[int, float | None] = {}  # of the peers that have answered
        self._times: list[SteadyTime | None] = [None] * settings.shards
        self._doubtful: list[SteadyTime | None] = [None] * settings.shards  # after a pause, until other nodes answer
        self._asked_at: dict[int, float] = {}  # by peer: when this node asked for the last answer that counted
        self._differs_since: dict[int, float] = {}  # by led shard whose time of day seems to be wrong
        self._stepping: dict[int, tuple[int, int]] = {}  # by shard: the term and index of a step that is not applied
        self._was_set = False  # the only node's wall clock has jumped since the last tick
        self._started_at: float | None = None  # the monotonic time of the first turn
        self._next_at = 0.0
        self._given_us = 0  # the last result of `next_time_us`

    # --- the shards' time ---------------------------------------------------------------------------------------------

    def stamp(self, shard: int) -> int | None:
        """Returns the time for an entry that this node, the shard's leader, proposes now. None: it is not known yet."""
        if self._times[shard] is None:
            self._maybe_begin(shard)
        if (time := self._times[shard]) is None or self._was_set or (self._stepping and self._is_stepping(shard)):
            return None
        if self._timers.now >= time.next_draw_at:
            self._draw(shard, time, self._middle())
        return self.time_ms(shard)

    def _maybe_begin(self, shard: int) -> None:
        """Starts a shard's time from the voters' wall clocks, if no node that this leader has heard knows it."""
        replica = self._shards[shard].replica
        if self._times[shard] is not None or not replica.has_committed_in_term:  # until then the state is an old one
            return
        if not (offsets := self._known_offsets()):
            return
        # If all nodes were paused together, the doubtful time was right.
        self._times[shard] = self._doubtful[shard] or self.begin(shard, offsets)

    def begin(self, shard: int, offsets: list[float]) -> SteadyTime:
        """Returns a shard's time by the sorted offsets of a majority's wall clocks."""
        now, nodes = self._timers.now, len(self._members.voters)
        # Any of these clocks may be the middle one once all are heard. Take the lowest that is not behind the time
        # that any shard has seen already.
        possible = offsets[max(0, (nodes - 1) // 2 - (nodes - len(offsets))) : nodes // 2 + 1]
        machines = [each.replica.machine for each in self._shards]
        seen_ms = max(each.time_ms - each.store.clock.ahead_ms for each in machines)
        seen = seen_ms - CLOCK_LEADER_APART_MS_MAX - now * 1000
        offset = next((offset for offset in possible if offset >= seen), possible[-1])
        machine, steps = machines[shard], self.steps_of(shard)
        ms = offset + now * 1000 + steps.ahead_ms
        if machine.store.restore_gaps.is_due:
            ms = max(ms, machine.time_ms) + RESTORE_GAP_AHEAD_MS
        return SteadyTime(now, ms - steps.jumped_ms)

    def time_ms(self, shard: int) -> int:
        """Returns the time of the shard's log now, as far as this node knows it: never before its state's."""
        now = self._timers.now
        machine = self._shards[shard].replica.machine
        state_ms, clock = machine.time_ms, machine.store.clock
        time = self._times[shard]
        if time is None:
            middle = self._middle()
            return state_ms if middle is None else max(state_ms, int(middle[0] + now * 1000) + clock.ahead_ms)
        ms = time.ms(now) + clock.jumped_ms
        if ms < state_ms:
            time.set_within(now, state_ms - clock.jumped_ms, state_ms - clock.jumped_ms)
            return state_ms
        return int(ms)

    def steps_of(self, shard: int) -> ClockSteps:
        return self._shards[shard].replica.machine.store.clock

    def time_of_day_ms(self, shard: int) -> int:
        """Returns the shard's time as clients see it."""
        return self.time_ms(shard) - self.steps_of(shard).ahead_ms

    def has_seen(self, shard: int, time_ms: int) -> bool:
        """True if a time of the shard's log lies after this node's start and the last step, and not far ahead."""
        now_ms = self.time_ms(shard)
        if self._times[shard] is None or self._started_at is None:
            return False
        since_ms = max(now_ms - (self._timers.now - self._started_at) * 1000, self.steps_of(shard).last_ms)
        return since_ms <= time_ms <= now_ms + RESUME_AHEAD_MS_MAX

    def next_time_us(self) -> int:
        """Returns the time for the command TIME: Unix microseconds, more at each call.

        Nodes share the cluster's time only to the millisecond, and wall clocks that NTP keeps agree better. So this is
        the wall clock, unless that is wrong. It goes back only after a step, or if a very wrong clock was used before
        that was known.
        """
        ms = self._timers.wall_ms
        is_known = self._times[0] is not None or self._middle() is not None
        if is_known and abs((day_ms := self.time_of_day_ms(0)) - ms) > CLOCK_IN_STEP_MS:
            ms = day_ms
        now_us = ms * 1000 + self._timers.wall_micros
        was_far_ahead = self._given_us - now_us > CLOCK_APART_MS * 1000
        self._given_us = now_us if was_far_ahead else max(now_us, self._given_us + 1)
        return self._given_us

    def on_slept(self, seconds: float) -> None:
        """Advances all times by the `seconds` of a suspend, in which the monotonic clock stood still."""
        now = self._timers.now
        for time in filter(None, self._times):
            ms = time.ms(now) + seconds * 1000
            time.set_within(now, ms, ms)
        self._offsets = {peer: offset and offset + seconds * 1000 for peer, offset in self._offsets.items()}

    def on_gap(self) -> None:
        """Forgets the shards' times and the peers' clocks after a pause or a jump of the clock, to learn them anew.

        The other nodes know the right time. A node alone has nothing better than its own clock.
        """
        if self._members.peers:
            self._offsets.clear()
            self._doubtful = [time or doubtful for time, doubtful in zip(self._times, self._doubtful, strict=True)]
            self._times = [None] * len(self._times)

    def on_set(self) -> None:
        """Holds a single node's writes from a jump of its wall clock until the next tick, which follows the jump.

        Only by then does the node know whether the clock was set or the machine was suspended (`on_slept`). The
        first reading of the clock is no jump, but the node's start.
        """
        if self._started_at is None:
            self._started_at = self._timers.now
        else:
            self._was_set = not self._members.peers

    def on_tick(self) -> None:
        """Asks the peers for their clocks when that is due, and starts or corrects each shard's time."""
        now = self._timers.now
        if now >= self._next_at or None in self._times:
            self._next_at = now + _PERIOD_S
            for peer in self._members.peers:
                self.ask(peer)
        middle = self._middle()
        for shard in self._shards:
            time = self._times[shard.number]
            if time is None and shard.replica.is_leader:
                self._maybe_begin(shard.number)
            elif time is not None and now >= time.next_draw_at:
                self._draw(shard.number, time, middle)
            self._maybe_step(shard, middle)
            if shard.replica.has_submitted and self._was_set:
                shard.mark()
        self._was_set = False

    def _maybe_step(self, shard: Shard, middle: tuple[float, float] | None) -> None:
        """Proposes a step if this node leads the shard, and a majority's clocks are far from the shard's time of day.

        Only answers to questions that were asked after the difference was noticed count. Otherwise two clocks that were
        wrong one after the other could pass for a majority.
        """
        number, replica, now = shard.number, shard.replica, self._timers.now
        since = self._differs_since.pop(number, None)
        is_leading = replica.is_leader and replica.has_committed_in_term and self._times[number] is not None
        if not is_leading or middle is None or replica.machine.level < CLOCK_STEPS or self._is_stepping(number):
            return
        if replica.machine.store.restore_gaps.is_due:
            return
        if abs(ahead_ms := self._beyond(number, *middle)) <= CLOCK_STEP_MS:
            return
        # A restore's lead keeps new IDs above the lost ones, even if the clocks are behind those by as much again.
        if 0 < ahead_ms <= _RESTORED_MS + RESTORE_GAP_AHEAD_MS and self._is_restored():
            return
        if since is None:
            for peer in self._members.peers:
                self.ask(peer)
        # A confirmation is not kept for long while the others are awaited.
        since = self._differs_since[number] = now if since is None else max(since, now - 2 * _PERIOD_S)
        fresh = {peer: offset for peer, offset in self._offsets.items() if self._asked_at.get(peer, -inf) >= since}
        fresh[self._members.node] = self._own_offset()
        offsets = sorted(offset for voter in self._members.voters if (offset := fresh.get(voter)) is not None)
        majority = len(self._members.voters) // 2 + 1
        if len(offsets) < majority:
            return
        # A majority of the clocks is at or after the first bound, and a majority is at or before the second.
        if abs(ahead_ms := self._beyond(number, offsets[-majority], offsets[majority - 1])) > CLOCK_STEP_MS:
            step = StepClock(self.steps_of(number).taken, -ahead_ms)
            replica.propose_ahead(self.time_ms(number), encode_batch(shard.origin, 0, [step]))
            self._stepping[number] = replica.term, replica.proposed_index
            shard.mark()

    def _is_stepping(self, shard: int) -> bool:
        """True until the step that this leader has proposed is applied. Until then, new entries have no valid time."""
        replica = self._shards[shard].replica
        term, index = self._stepping.get(shard, (0, 0))
        if term == replica.term and replica.applied_index < index:
            return True
        self._stepping.pop(shard, None)
        return False

    def _beyond(self, shard: int, low: float, high: float) -> int:
        """Returns how far the shard's time of day is ahead of a range of offsets; negative if it is behind."""
        offset = self.time_of_day_ms(shard) - self._timers.now * 1000
        return int(offset - min(max(offset, low), high))

    def _draw(self, shard: int, time: SteadyTime, middle: tuple[float, float] | None) -> None:
        """Sets the speed of a shard's time so that it approaches the wall clocks.

        Without a leader it passes unchanged: a node can't know where the others' time moves.
        """
        now = self._timers.now
        self.time_ms(shard)  # sees to it that the time isn't behind the state's
        low, high = (middle if self._shards[shard].replica.leader else None) or (-inf, inf)
        clock = self.steps_of(shard)
        base_ms = now * 1000 + clock.ahead_ms - clock.jumped_ms
        time.draw(now, low + base_ms, high + base_ms)

    def on_members(self) -> None:
        """Forgets the clocks of nodes that have left the cluster."""
        peers = self._members.peers
        self._offsets = {peer: offset for peer, offset in self._offsets.items() if peer in peers}

    # --- the nodes' clocks --------------------------------------------------------------------------------------------

    def ask(self, peer: int) -> None:
        if self._links.is_up(peer):
            self._links.send(peer, Ask(CLOCK_ASK, _encode(self._timers.now)))

    def answer(self, question: bytes) -> bytes:
        """Returns this node's wall clock and its shards' times, encoded for a peer.

        Empty for an unreadable question.
        """
        try:
            asked_at = _decode_asked(question)
        except msgspec.DecodeError:
            return b""
        known = [
            0 if time is None else self.time_ms(shard) - self.steps_of(shard).jumped_ms
            for shard, time in enumerate(self._times)
        ]
        return _encode(_ClockReading(asked_at, self._timers.wall_ms, known))

    def on_answer(self, peer: int, answer: bytes) -> float | None:
        """Updates a peer's clock offset and the shards' times. Returns the round trip's seconds, if the answer counts.

        The peer read its clock between the question and now: that gives two bounds for the offset.
        """
        now = self._timers.now
        if peer not in self._members.peers:
            return None  # it was removed since the question
        try:
            reading = _decode_reading(answer)
        except msgspec.DecodeError:
            self._offsets.setdefault(peer, None)
            return None
        trip_ms = (now - reading.asked_at) * 1000
        if not 0 <= trip_ms <= _TRIP_MS_MAX:
            return None
        low = reading.wall_ms - now * 1000
        self._asked_at[peer] = reading.asked_at
        known = self._offsets.get(peer)
        self._offsets[peer] = low + trip_ms / 2 if known is None else min(max(known, low), low + trip_ms)
        for shard, time, ms in zip(self._shards, self._times, reading.times_ms, strict=False):
            if ms and time is None:
                self._times[shard.number] = SteadyTime(now, ms + trip_ms / 2)
            elif ms and time is not None and shard.replica.leader == peer:
                time.set_within(now, ms, ms + trip_ms)
        return trip_ms / 1000

    def _middle(self) -> tuple[float, float] | None:
        """Returns the lower and the upper median of the offsets of the voters' wall clocks.

        None until a majority has answered.
        """
        offsets = self._known_offsets()
        return (offsets[(len(offsets) - 1) // 2], offsets[len(offsets) // 2]) if offsets else None

    def _known_offsets(self) -> list[float]:
        """Returns the voters' offsets, in rising order.

        Empty until a majority of them has answered; no other node counts.
        """
        answered = {**self._offsets, self._members.node: self._own_offset()}
        offsets = [answered[voter] for voter in self._members.voters if voter in answered]
        has_majority = 2 * len(offsets) > len(self._members.voters)
        return sorted(offset for offset in offsets if offset is not None) if has_majority else []

    def _own_offset(self) -> float:
        return self._timers.wall_ms - self._timers.now * 1000

    # --- what is reported ---------------------------------------------------------------------------------------------

    def ahead_ms(self, node: int) -> int:
        """Returns how far the node's wall clock is ahead of the others'.

        Below 0 if it is behind; 0 while that isn't known.
        """
        middle = self._middle()
        offset = self._own_offset() if node == self._members.node else self._offsets.get(node)
        if middle is None or offset is None:
            return 0
        return int(max((offset - each for each in middle), key=abs))

    def may_lead(self, node: int) -> bool:
        """True if the node's wall clock is close enough to the others' for it to lead."""
        return abs(self.ahead_ms(node)) <= CLOCK_LEADER_APART_MS_MAX

    def time_ahead_ms(self) -> int:
        """Returns how far a shard's time of day is ahead of the wall clocks, in the shard where that is furthest."""
        if (middle := self._middle()) is None:
            return 0
        known = [shard for shard, time in enumerate(self._times) if time is not None]
        return max((self._beyond(shard, *middle) for shard in known), key=abs, default=0)

    def _is_restored(self) -> bool:
        """True if the cluster began with a backup so short a time ago that its time is meant to be ahead."""
        for shard in self._shards:
            gaps = shard.replica.machine.store.restore_gaps
            since_ms = self.time_ms(shard.number) - gaps.last.ms
            if gaps.is_due or (gaps.last.ms and since_ms < RESTORE_GAP_AHEAD_MS / DRAW):
                return True
        return False

    def warnings(self) -> dict[str, str]:
        """Returns warnings, by subject, about clocks that are wrong."""
        ahead_ms = {name_of(peer): self.ahead_ms(peer) for peer in (self._members.node, *self._members.peers)}
        found = {
            f"clock of node {node}": f"the clock of node {node} is {_ahead(ms)} the others' clocks: does it run NTP?"
            for node, ms in ahead_ms.items()
            if abs(ms) > CLOCK_APART_MS
        }
        if abs(ms := self.time_ahead_ms()) > CLOCK_APART_MS and not (0 < ms <= _RESTORED_MS and self._is_restored()):
            found["time"] = f"the time of messages and keys is {_ahead(ms)} the nodes' clocks, and follows them slowly"
        return found


def _ahead(ms: int) -> str:
    """Describes a difference in whole units, so that the words stay the same for a while."""
    size_ms, unit = next((each for each in _UNITS if abs(ms) >= each[0]), _UNITS[-1])
    return f"{abs(ms) / size_ms:.0f} {unit} {'ahead of' if ms > 0 else 'behind'}"
