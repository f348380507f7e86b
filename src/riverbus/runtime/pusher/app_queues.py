"""A queue for each app, from which the app that has used the least time is served first (start-time fair queueing).

An app that begins to wait starts level with the app that was served last. A quiet app therefore goes ahead of a flood's
backlog, but cannot save up time while it is idle. Only the apps that wait cost memory or time.
"""

from __future__ import annotations

from collections import OrderedDict
from heapq import heappop, heappush, heapreplace
from itertools import count


class Lane[Key, Value](OrderedDict[Key, Value]):
    """What one app has waiting, in order of arrival. A plain dict would pass all deleted items to find its first."""

    def __init__(self, app_id: str) -> None:
        super().__init__()
        self.app_id = app_id
        self.used_s = 0.0  # whoever serves the lane adds the time that it took
        self.item_s = 0.0  # the time of a recent item, for those that serve several at once


class AppQueues[Key, Value]:
    def __init__(self) -> None:
        self.lanes: dict[str, Lane[Key, Value]] = {}  # some may be empty
        self.count = 0  # of the items in all lanes
        self._order: list[tuple[float, int, Lane[Key, Value]]] = []  # a heap, whose times may be outdated
        self._skipped: list[Lane[Key, Value]] = []
        self._level_s = 0.0
        self._ties = count()

    def __len__(self) -> int:
        return self.count

    def count_of(self, app_id: str) -> int:
        return len(self.lanes.get(app_id, ()))

    def add(self, app_id: str, key: Key, value: Value) -> Value:
        """Appends an item unless the app has one with this key, and returns the key's value."""
        if (lane := self.lanes.get(app_id)) is None:
            lane = self.lanes[app_id] = Lane(app_id)
            heappush(self._order, (self._level_s, next(self._ties), lane))
        if not lane:
            lane.used_s = max(lane.used_s, self._level_s)
        self.count += key not in lane
        return lane.setdefault(key, value)

    def remove(self, app_id: str, key: Key) -> None:
        del self.lanes[app_id][key]
        self.count -= 1

    def take(self, lane: Lane[Key, Value], *, newest: bool = False) -> tuple[Key, Value]:
        self.count -= 1
        return lane.popitem(last=newest)

    def least_served(self) -> Lane[Key, Value] | None:
        """Returns the lane to serve next, or None if all lanes are empty or skipped."""
        order = self._order
        while order:
            used_s, _, lane = order[0]
            if used_s != lane.used_s:
                heapreplace(order, (lane.used_s, next(self._ties), lane))
            elif lane:
                self._level_s = used_s
                return lane
            else:
                del self.lanes[heappop(order)[-1].app_id]
        return None

    def skip(self) -> None:
        """Leaves out the lane that `least_served` has just returned, until `stop_skipping`."""
        self._skipped.append(heappop(self._order)[-1])

    def stop_skipping(self) -> None:
        while self._skipped:
            lane = self._skipped.pop()
            lane.used_s = max(lane.used_s, self._level_s)
            heappush(self._order, (lane.used_s, next(self._ties), lane))
