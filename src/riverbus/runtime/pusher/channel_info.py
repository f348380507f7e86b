"""The answers of the HTTP API about an app's channels, their history, and connections. Counts cover all nodes.

Redis clients that subscribe to a channel of the app count like web clients. Long answers are made in parts, so that
they hold up nobody.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeVar

import msgspec

from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.reports import NodeReport
from riverbus.core.loop.cold_reads import fetching, while_wanted
from riverbus.core.loop.steps import Task, drained, slices
from riverbus.core.model.glob import literal
from riverbus.core.model.membership import name_of
from riverbus.core.model.presence import Present, frozen_members
from riverbus.core.model.rules import NONE
from riverbus.core.observe.health import report_apps
from riverbus.core.ports.queries import PresenceMembers
from riverbus.core.pusher import watches
from riverbus.core.pusher.ports import AppTraffic
from riverbus.messages import Kind, Unavailable
from riverbus.messages.history_pages import HistoryPage, HistoryQuery
from riverbus.messages.pusher import CHANNEL_NAME, App
from riverbus.runtime.turn import Core, Turn
from riverbus.wire.pusher.encoder import read_event

PRESENCE = "presence-"
TTL_S_MAX = 2**31 - 1  # the TTL of an event that is kept for ever
Attributes = dict[str, object]
Made = TypeVar("Made")
_REPORT = "apps"
_READS_PER_TURN = 128
_traffic = msgspec.json.Decoder(dict[str, AppTraffic])


class ChannelInfo:
    def __init__(self, core: Core, turn: Turn) -> None:
        self._core = core
        self._turn = turn
        core.registry.reports.add(_REPORT, partial(report_apps, core.pusher))

    async def connections(self, app: App) -> Attributes:
        """The app's connections in the cluster. `uncounted_nodes` names nodes and gateways that gave no count."""
        count, uncounted = await self.count_connections(app)
        return {"connections": count, "uncounted_nodes": uncounted} if uncounted else {"connections": count}

    async def count_connections(self, app: App) -> tuple[int, list[str]]:
        core = self._core
        reports: list[NodeReport] = await self._turn.call(core.registry.ask_all, _REPORT, {"app": app.id})
        counts = {}
        for each in reports:
            with suppress(msgspec.DecodeError):  # a refusal has no JSON
                counts[each.node] = _traffic.decode(each.json).get(app.id, AppTraffic()).connected
        uncounted = [name_of(peer) for peer in core.peer_nodes() if peer not in counts]
        uncounted += [f"{name_of(each.node)}/{gateway}" for each in reports for gateway in each.unheard]
        return sum(counts.values()), uncounted

    async def names(self, app: App, prefix: str) -> list[str] | None:
        """The channels with a subscriber whose names begin so, in order. None if they are too many for an answer."""
        pattern = literal(app.prefix + prefix.encode()) + b"*"
        channels = await in_turns(
            cluster_query.joined(await self._ask(cluster_query.Channels(pattern, shard=False), cluster_query.Names))
        )
        if channels is None:
            return None
        names: list[str] = []
        for part in drained(channels):
            names += filter(CHANNEL_NAME.fullmatch, [name[len(app.prefix) :].decode(errors="replace") for name in part])
            await asyncio.sleep(0)
        return names

    async def occupied(self, app: App, prefix: str, attributes: Collection[str]) -> msgspec.Raw | None:
        """The `names`, each with these attributes, as a JSON object."""
        if (names := await self.names(app, prefix)) is None:
            return None
        parts = []
        for part in drained(names):
            parts.append(msgspec.json.encode(await self.check(app, part, attributes))[1:-1])
            await asyncio.sleep(0)
        return msgspec.Raw(b"{%b}" % b",".join(parts))

    async def check(self, app: App, names: Sequence[str], attributes: Collection[str]) -> dict[str, Attributes]:
        """Returns the wanted attributes of each named channel. Only presence channels have a `user_count`."""
        found: dict[str, Attributes] = {name: {} for name in names}
        channels = [app.prefix + name.encode() for name in names]
        counts, _ = await asyncio.gather(  # either may take most of the time that there is for an answer
            self._subscribers(channels if "subscription_count" in attributes else []),
            self._catch_up(channels if "user_count" in attributes or "cache" in attributes else []),
        )
        for name, count in zip(names, counts, strict=False):
            found[name]["subscription_count"] = count
        for number, (name, channel) in enumerate(zip(names, channels, strict=True), start=1):
            if not number % _READS_PER_TURN:
                await asyncio.sleep(0)
            if "user_count" in attributes and name.startswith(PRESENCE):
                found[name]["user_count"] = await self._turn.call(self._read, partial(self._user_count, channel))
            if "cache" in attributes:
                found[name]["cache"] = await self._turn.call(self._read, partial(self._newest, channel))
        return found

    def _read(self, read: Callable[[], object], done: Callable[[object], None]) -> None:
        """Calls `read`, and gives `done` its result or an error.

        It may have to wait for the disk, or for a gateway's home.
        """
        self._run(fetching(self._core.registry.reads.volume, read), done)

    def _run(self, read: Task[object], done: Callable[[object], None]) -> None:
        """Runs a read until it has a result, or the request's deadline has cancelled its handler."""
        handler = asyncio.current_task()
        assert handler is not None
        read = while_wanted(read, lambda: not handler.done())
        self._core.registry.reads.run(read, done, lambda error: done(Unavailable(error.text.removeprefix("ERR "))))

    def _members(self, channel: bytes) -> Mapping[bytes, Present]:
        members: Mapping[bytes, Present] = self._core.query(self._core.shard_of(channel), PresenceMembers(channel))
        return members

    def _user_count(self, channel: bytes) -> int:
        return len(self._members(channel))

    async def members(self, app: App, name: str) -> dict[str, bytes]:
        """The info of each member, by its id."""
        channel = app.prefix + name.encode()
        await self._catch_up([channel])
        members = await self._turn.call(self._read, lambda: frozen_members(self._members(channel)))
        infos: dict[str, bytes] = {}
        for part in slices(members.items()):
            infos |= {member.decode(): present.info for member, present in part}
            await asyncio.sleep(0)
        return infos

    async def history(self, app: App, name: str, query: HistoryQuery) -> HistoryPage:
        """Reads a page of a channel's events. It sees all that any node has acknowledged. Raises BusError."""
        channel = app.prefix + name.encode()
        await self._catch_up([channel])
        page: HistoryPage = await self._turn.call(self._run, self._page(channel, query))
        if (debug := self._core.pusher.debug).watches:
            details = {"length": len(page.events), "last_id": str(page.last_id), "has_gap": page.has_gap}
            debug.offer(app.id, watches.HISTORY, "read", [watches.Subject(name)], details)
        return page

    def _page(self, channel: bytes, query: HistoryQuery) -> Task[HistoryPage]:
        core = self._core
        if core.view.rule_of(channel).durability == NONE:
            end = yield from fetching(core.registry.reads.volume, partial(core.history.end, channel))
            return HistoryPage([], None, end, has_gap=True)
        return (yield from core.history.page(channel, query))

    async def _catch_up(self, channels: list[bytes]) -> None:
        """Waits until this node knows all about these channels that was true when it was asked."""
        if channels:
            await self._turn.call(self._core.await_read_index, map(self._core.shard_of, channels))

    async def _subscribers(self, channels: list[bytes]) -> list[int]:
        """Returns each channel's number of subscribers, summed over the nodes that answer."""
        if not channels:
            return []
        answers = await self._ask(cluster_query.Numsub(channels, shard=False), cluster_query.Counts)
        fit = [answer.counts for answer in answers if len(answer.counts) == len(channels)]
        return [sum(counts) for counts in zip(*fit, strict=True)]

    def _newest(self, channel: bytes) -> Attributes | None:
        """The event that the next subscriber of a cache channel begins with."""
        core = self._core
        messages = core.history.newest(channel, 1)
        if not messages or messages[0].kind == Kind.XADD:
            return None
        age_ms = core.time_ms(core.shard_of(channel)) - messages[0].id.ms
        ttl_s = (core.view.rule_of(channel).age_ms - age_ms) // 1000
        return {"data": read_event(messages[0].body)[1], "ttl": max(0, min(ttl_s, TTL_S_MAX))}

    async def _ask(
        self, question: cluster_query.Question, kind: type[cluster_query.AnswerT]
    ) -> list[cluster_query.AnswerT]:
        """Asks this node and all others in reach, and returns their decoded answers."""
        answers = await self._turn.call(self._core.registry.ask_cluster, cluster_query.encode(question))
        return cluster_query.decode_answers(answers, kind)


async def in_turns(steps: Task[Made]) -> Made:
    while True:
        try:
            next(steps)
        except StopIteration as end:
            made: Made = end.value
            return made
        await asyncio.sleep(0)
