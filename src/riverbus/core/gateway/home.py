"""A gateway's link to its current upstream node, which identifiers call `home`.

`HomeLink` holds the outgoing frame for the current event loop iteration, the names that the gateway subscribes to (its
*interests*), and its unanswered requests. This state outlives any one connection. When the gateway connects to a new
upstream node, it sends its interests, then its log positions, and then every unanswered request again.

The upstream node never requires records to arrive in the same frame, so a frame that grows large is sent immediately.
The node limits the number of outstanding requests, and requests beyond that limit wait here.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from itertools import chain, count, islice, repeat
from math import inf
from typing import Any

import msgspec

from riverbus import limits
from riverbus._native import SplitDict
from riverbus.core.delivery.fanout import Fanout
from riverbus.core.loop.steps import slices
from riverbus.core.model.levels import LEVEL
from riverbus.core.ports.interfaces import FeedLink
from riverbus.messages import feed
from riverbus.messages.revocations import Row

Name = tuple[str, bytes]  # with its space
NO_HOME = "this gateway has no reachable upstream node"
_OF_ONE_LINK = feed.PublishEphemeral, feed.ReadTails, feed.ReadPage  # these requests go to no other home
_decoder: Callable[[Any], msgspec.msgpack.Decoder[Any]] = cache(msgspec.msgpack.Decoder)


class _Open(msgspec.Struct):
    request: feed.Request
    kind: Any
    done: Callable[[Any], None]
    failed: Callable[[str], None]
    deadline: float
    waits_since: float


class HomeLink:
    _fanout: Fanout

    def __init__(self, origin: int, touch: Callable[[], None]) -> None:
        self._origin = origin
        self._touch = touch
        self.link: FeedLink | None = None
        self.is_attached = False  # the home has reached this gateway's positions
        self.is_ending_turn = False  # a flush follows anyway
        self._frame = feed.Frame()
        self._held: defaultdict[str, SplitDict[int]] = defaultdict(SplitDict)  # watched beside the subscriptions
        self._changed: dict[Name, None] = {}
        self._open: dict[int, _Open] = {}
        self._unsent = OrderedDict[int, feed.Request]()  # of those
        self._unanswered = 0  # requests on this link, also those that have run out of time
        self._numbers = count(1)
        self.interests_sent = 0  # how often
        self.resuming: feed.Resume | None = None  # it follows the last of `_unintroduced`
        self._unintroduced: Iterator[Name] = iter(())  # the interests that a new home has yet to get

    def watch_for(self, fanout: Fanout) -> None:
        """Makes the home feed all that the subscribers of this fan-out want."""
        self._fanout, fanout.changed = fanout, self._changed

    def on_up(self, link: FeedLink, positions: list[feed.Position], revoked: list[Row]) -> None:
        self.link, self._frame = link, feed.Frame()
        self._frame.add(feed.Attach(feed.VERSION, self._origin, LEVEL, revoked))
        self._changed.clear()
        held = [zip(repeat(space), names) for space, names in self._held.items()]
        self._unintroduced = chain(self._fanout.subscribed(), *held)
        self.resuming = feed.Resume(positions)
        self._unsent, self._unanswered = OrderedDict((number, it.request) for number, it in self._open.items()), 0
        self.introduce()

    def introduce(self) -> None:
        """Sends a new home the next portion of the names that this gateway subscribes to.

        The last portion is followed by the log positions at which the feed resumes, and by the waiting requests.
        """
        assert self.resuming is not None
        names = list(islice(self._unintroduced, limits.GATEWAY_INTERESTS_PER_TURN))
        self._changed.update(dict.fromkeys(names))
        if len(names) == limits.GATEWAY_INTERESTS_PER_TURN:
            self._touch()
            return
        self.send(self.resuming)
        self.resuming = None
        self._send_requests()

    def on_down(self) -> None:
        self.link, self.is_attached, self._frame = None, False, feed.Frame()
        self.resuming = None
        self._fail([each for each in self._open.values() if type(each.request) in _OF_ONE_LINK])

    def send(self, record: feed.Record) -> None:
        """Adds a record to the next frame for the home, or drops it if there is no link."""
        if self.link is not None:
            if self._changed:
                self._send_interests()
            self._frame.add(record)
            if len(self._frame.data) >= limits.FEED_FRAME_BYTES_TARGET:
                self.link.send(self._frame.take())
            if not self.is_ending_turn:
                self._touch()

    def flush(self, even_empty: bool = False) -> None:
        if self._changed:
            self._send_interests()
        if self.link is not None and (self._frame.count or even_empty):
            self.link.send(self._frame.take())

    # --- interests --------------------------------------------------------------------------------------------------

    def hold(self, names: Iterable[Name]) -> None:
        """Subscribes the gateway to these names at its home. Each counts as one more subscriber, until `release`."""
        for space, name in names:
            held = self._held[space]
            held[name] = held.get(name, 0) + 1
            self._changed[space, name] = None

    def release(self, names: Iterable[Name]) -> None:
        for space, name in names:
            held = self._held[space]
            held[name] -= 1
            if not held[name]:
                del held[name]
            self._changed[space, name] = None

    def _send_interests(self) -> None:
        """Sends the home the present number of subscribers of each name for which that has changed."""
        self.interests_sent += 1
        changed = list(self._changed) if self.link is not None else []
        self._changed.clear()
        for some in slices(changed):
            counts: list[Any] = [
                (space, name, self._fanout.count_in(space, name) + self._held[space].get(name, 0))
                for space, name in some
            ]
            self.send(feed.Interest(counts))

    # --- requests ---------------------------------------------------------------------------------------------------

    def request(
        self,
        request: feed.Request,
        kind: Any,
        done: Callable[[Any], None],
        failed: Callable[[str], None] = lambda _: None,
        deadline: float = inf,
        waits_since: float = inf,
    ) -> None:
        """Sends the home a request, as soon as there is a link with room for it.

        `done` gets the answer, decoded as `kind`. This sets the request's number.

        It fails at a fixed `deadline`; or with `waits_since`, when a command of that time would (see `Deadline`).
        """
        request.number = next(self._numbers)
        self._open[request.number] = _Open(request, kind, done, failed, deadline, waits_since)
        self._unsent[request.number] = request
        self._send_requests()

    def _send_requests(self) -> None:
        if self.resuming is not None:
            return
        while self._unsent and self.link is not None and self._unanswered < limits.FEED_REQUESTS_MAX // 4:
            self._unanswered += 1
            self.send(self._unsent.popitem(last=False)[1])

    def on_answer(self, answer: feed.Answer) -> None:
        self._unanswered -= 1
        self._send_requests()
        if (asked := self._open.get(answer.number)) is None:
            return
        value = None if answer.error else _decoder(asked.kind).decode(answer.value)
        del self._open[answer.number]
        asked.failed(answer.error) if answer.error else asked.done(value)

    def on_tick(self, now: float, too_old: float) -> None:
        self._fail([each for each in self._open.values() if each.deadline <= now or each.waits_since <= too_old])

    def _fail(self, requests: list[_Open]) -> None:
        for each in requests:
            del self._open[each.request.number]
            self._unsent.pop(each.request.number, None)
            each.failed("this gateway's upstream node did not answer" if self.is_attached else NO_HOME)
