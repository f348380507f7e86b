"""Indexes the events of one shard that one webhook has not yet received, and decides which channel is sent next.

The webhook events (`hooks` in the code) stay in the shard's replicated queue, and hook_sender.py posts them. This index
needs about 100 bytes per event, which is included in HOOK_COST.

The index tracks a channel for as long as the channel has pending events or a request in flight. A channel without a
request in flight waits in one of two lanes. It waits in HUNG if its last request was rejected only after a long delay
or was never answered, and in READY otherwise.
"""

from __future__ import annotations

from hashlib import blake2b
from itertools import islice, takewhile
from math import inf
from typing import NamedTuple

from riverbus import limits
from riverbus.core.model.packed_rows import PackedRows

READY, HUNG = LANES = 0, 1


class WaitingHook(NamedTuple):
    number: int
    channel: int  # a digest. Two channels with the same one would only wait for each other
    began_at: float
    tries: int


class HookBacklog:
    def __init__(self, shard: int, fill_s: float) -> None:
        """Starts empty. A hook's turn comes no sooner than `fill_s` after it was added."""
        self.shard = shard
        self.fill_s = fill_s
        self._hooks = PackedRows[tuple[int, int, float, int]]("QQdI")  # `WaitingHook`
        self._by_channel = PackedRows[tuple[int, int]]("QQ")  # channel and number
        # A turn is its time, a hook's number that orders equal times, and its channel.
        self._turns = [PackedRows[tuple[float, int, int]]("dQQ") for _ in LANES]
        self._turn_of = PackedRows[tuple[int, int, float, int]]("QBdQ")  # channel, lane, time and number
        self._requests: dict[int, tuple[int, int]] = {}  # by channel: the lane, and the last hook in flight
        self._swept = 0  # `overdue` goes on from this number

    def __bool__(self) -> bool:
        return bool(self._hooks or self._requests)

    def add(self, number: int, name: bytes, now: float) -> None:
        """Puts a hook behind the others of the channel with this name."""
        channel = int.from_bytes(blake2b(name, digest_size=8).digest())
        self._hooks.add((number, channel, now, 0))
        self._by_channel.add((channel, number))
        if channel not in self._requests and self._turn_of.find(channel) is None:
            self._give_turn(channel, READY, now + self.fill_s, number)

    def oldest_began_at(self) -> float:
        """Returns when the first hook began to wait, or infinity. One in flight still waits."""
        return WaitingHook(*self._hooks.first()).began_at if self._hooks else inf

    def find(self, number: int) -> WaitingHook | None:
        row = self._hooks.find(number)
        return None if row is None else WaitingHook(*row)

    def remove(self, number: int) -> None:
        hook = self._get(number)
        self._hooks.remove(hook)
        self._by_channel.remove((hook.channel, number))
        if hook.channel not in self._requests and self._by_channel.find(hook.channel) is None:
            self._drop_turn(hook.channel)

    def count_try(self, hook: WaitingHook) -> None:
        self._hooks.remove(hook)
        self._hooks.add(hook._replace(tries=hook.tries + 1))

    def overdue(self, began_by: float, only_hung: bool) -> list[WaitingHook]:
        """Returns some hooks that began by this time, and are not in flight. Each call examines further ones."""
        rows = islice(self._hooks.starting_at(self._swept), limits.TABLE_ROWS_PER_STEP)
        old = list(takewhile(lambda hook: hook.began_at <= began_by, map(WaitingHook._make, rows)))
        self._swept = old[-1].number + 1 if len(old) == limits.TABLE_ROWS_PER_STEP else 0
        lanes = (HUNG,) if only_hung else LANES
        return [hook for hook in old if self._lane_of(hook) in lanes]

    def _get(self, number: int) -> WaitingHook:
        hook = self.find(number)
        assert hook is not None
        return hook

    def _lane_of(self, hook: WaitingHook) -> int | None:
        """Returns the lane of a hook's channel, or None if the hook is in flight."""
        if (turn := self._turn_of.find(hook.channel)) is not None:
            return turn[1]
        lane, last_in_flight = self._requests[hook.channel]
        return lane if hook.number > last_in_flight else None

    # --- turns --------------------------------------------------------------------------------------------------------

    def next_turn_at(self, lane: int) -> float:
        return self._turns[lane].first()[0] if self._turns[lane] else inf

    def next_hooks(self, lane: int, most: int) -> list[WaitingHook]:
        """Returns the first hooks of the channel whose turn is next. There must be one."""
        _, _, channel = self._turns[lane].first()
        return [self._get(number) for _, number in islice(self._by_channel.matching(channel), most)]

    def begin_request(self, hook: WaitingHook, lane: int) -> None:
        """Notes that a channel's hooks up to this one are in flight. Its others wait for `end_request`."""
        if hook.channel not in self._requests:
            self._drop_turn(hook.channel)
        self._requests[hook.channel] = lane, hook.number

    def end_request(self, channel: int, lane: int, next_at: float) -> None:
        """Gives a channel its next turn, if it has hooks left."""
        _, number = self._requests.pop(channel)
        if (first := self._by_channel.find(channel)) is not None:
            filled_at = self._get(first[1]).began_at + self.fill_s
            self._give_turn(channel, lane, max(next_at, filled_at), number)

    def _give_turn(self, channel: int, lane: int, at: float, number: int) -> None:
        self._turns[lane].add((at, number, channel))
        self._turn_of.add((channel, lane, at, number))

    def _drop_turn(self, channel: int) -> None:
        if (turn := self._turn_of.find(channel)) is not None:
            _, lane, at, number = turn
            self._turn_of.remove(turn)
            self._turns[lane].remove((at, number, channel))
