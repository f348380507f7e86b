"""Checks what simulated browsers (browsers.py) and webhooks learn about the members of a presence channel.

- E1: For each member, a client receives "added" and "removed" events in strict alternation.
- E2: Soon after the faults end, each client lists exactly the users that have a subscribed client.
- E3: A member that was disconnected for less than the grace period is not removed, even if nodes crash or the
  member returns with a new info.
- E4: A webhook receives every member change in log order, and every client event that was delivered. A repeated webhook
  event has the same ID. An accepted event is not repeated once its leader has had the time to log the delivery.

Some runs use a small presence table that overflows, and regains free capacity after the faults end. Two more rules
apply to those runs:

- E8: Once capacity is available again, watchlists show exactly the signed-in users, and webhooks have reported the
  occupied channels.
- E9: A subscription is rejected only if the table had no capacity for its member. A client retries only after a
  rejection, so E2 detects a member that was dropped silently.

A node that other nodes cannot reach for several seconds counts as dead, as do its clients, and E3 allows their members
to be removed. The links of a restarted node do not make its earlier boots reachable. A gateway counts as reachable
through its upstream node.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import chain, product
from math import inf
from typing import TYPE_CHECKING, Any

from riverbus.core.engine import Engine
from riverbus.core.model.levels import HOOK_PROGRESS
from riverbus.limits import DEPARTED_S, WEB_GRACE_S
from riverbus.sim.bounds import SMALL_TABLE

if TYPE_CHECKING:
    from riverbus.commands import PresenceUpdate
    from riverbus.core.model.presence import MemberChange
    from riverbus.sim.browsers import Browser, WebSocketClient
    from riverbus.sim.cluster import SimCluster
    from riverbus.sim.node import SimNode
    from riverbus.sim.process import SimProcess

ROOM = "presence-room"
FILLER = "filler-"  # what the names of the channels that fill a small table begin with
_POLL_S = 0.5
_UNREACHED_S = DEPARTED_S - 2 * _POLL_S
_RIPPLE_S = 5.0  # what a leader wrote about an unreached node comes into force so long after it is back
_TOLERANCE_S = 0.2
_REPORT_ROUNDS = 3  # the report that is in flight, the one with the delivery, and a spare


class HookChecker:
    """A backend that takes webhooks. `present` is what it knows of the presence channel's members."""

    def __init__(self, world: SimCluster) -> None:
        self._say = partial(world.say, "E4", "webhooks")
        self.present: set[str] = set()
        self._events: dict[str, object] = {}  # by name
        self._last: dict[str, int] = {}  # by channel: the number of its last hook
        self.occupied: set[str] = set()
        self.said: set[str] = set()  # the texts that web clients said to each other
        self._heard: set[str] = set()  # the texts that other web clients have heard
        self._posted: set[str] = set()
        self._clock = world.clock
        self._logged_by: dict[str, int] = {}  # by name: the log has the event's delivery at this index or earlier

    def on_heard(self, app: str, text: str) -> None:
        """Notes a client event that a web client has heard, which a webhook must report too.

        Only the first app has webhooks.
        """
        if app == "1":
            self._heard.add(text)

    @property
    def unposted(self) -> set[str]:
        """The texts that web clients have heard from each other, but the backend has not."""
        return self._heard - self._posted

    def on_accepted(self, node: SimProcess, names: str) -> None:
        """Notes that a node has learned of the delivery of these events."""
        for name in names.split(","):
            if name not in self._logged_by:
                self._await_report(node, node.boot, name, _REPORT_ROUNDS, 0)

    def _await_report(self, node: SimProcess, boot: int, name: str, rounds: int, after_ms: int) -> None:
        """Follows a leader until it has committed `rounds` entries, each proposed well after the previous one."""
        shard = int(name.partition("-")[0])
        if node.boot != boot or not isinstance(core := node.core, Engine) or not core.leads(shard):
            return
        machine = core.machines[shard]
        if machine.level < HOOK_PROGRESS:
            return
        if machine.time_ms >= after_ms:
            if not rounds:
                self._logged_by[name] = machine.applied_index
                return
            rounds, after_ms = rounds - 1, core.time_ms(shard) + round(1000 * _POLL_S)
        self._clock.after(_POLL_S, partial(self._await_report, node, boot, name, rounds, after_ms))

    def on_posted(self, node: SimProcess, names: str) -> None:
        """Checks that a node posts no event whose delivery its own log must contain."""
        assert isinstance(node.core, Engine)
        for name in names.split(","):
            if node.core.machines[int(name.partition("-")[0])].applied_index >= self._logged_by.get(name, inf):
                self._say(f"node {node.id} repeats {name}, which was accepted long ago")

    def on_request(self, names: str, body: dict[str, Any]) -> None:
        """Checks the events of a webhook request, and that a repeated one is unchanged.

        `names` is the value of the header X-Riverbus-Hook.
        """
        for name, event in zip(names.split(","), body["events"], strict=True):
            if name not in self._events:
                self._events[name] = event
                self._on_event(name, event)
            elif self._events[name] != event:
                self._say(f"{name} was {self._events[name]}, and is {event}")

    def _on_event(self, name: str, event: dict[str, Any]) -> None:
        channel, number = event["channel"], int(name.split("-")[1])
        is_right = number > self._last.get(channel, 0)
        self._last[channel] = number
        match event["name"]:
            case "client_event":
                text = event["data"]
                is_right = is_right and text in self.said and text not in self._posted
                self._posted.add(text)
            case "member_added" | "member_removed" as change:
                user = event["user_id"]
                is_right = is_right and (change == "member_added") != (user in self.present)
                self.present.symmetric_difference_update([user])
            case change:
                is_empty = channel != ROOM or not self.present
                is_right = is_right and is_empty and (change == "channel_occupied") != (channel in self.occupied)
                self.occupied.symmetric_difference_update([channel])
        if not is_right:
            self._say(f"{name} {event} came while {sorted(self.present)} were there")


class TableModel:
    """Follows the log, to know which members a small table has left out. Each has its origin, channel and id."""

    def __init__(self, world: SimCluster) -> None:
        self._tally = world.tally
        self._held = defaultdict[int, set[tuple[int, bytes, bytes]]](set)  # by shard
        self._missing: set[tuple[int, bytes, bytes]] = set()
        self.ever_left_out: set[tuple[int, bytes]] = set()  # origins and ids

    def on_update(self, shard: int, update: PresenceUpdate) -> None:
        held = self._held[shard]
        held.difference_update([(update.origin, *pair) for pair in update.gone])
        for channel, member, _, _ in update.come:
            key = update.origin, channel, member
            if key in held or len(held) < SMALL_TABLE:
                held.add(key)
                self._tally.members_retried += key in self._missing and not member
                self._missing.discard(key)
            else:
                self._missing.add(key)
                self.ever_left_out.add((update.origin, member))
                self._tally.full_tables = 1


class PresenceChecker:
    def __init__(self, world: SimCluster) -> None:
        self._world = world
        self.browsers: list[Browser] = []
        self.hooks = HookChecker(world)
        self.kept_fillers: set[str] = set()  # the channels that stay occupied in peace
        self._table = TableModel(world)
        self._linked_at: dict[tuple[int, int, int], float] = {}  # by node, boot, and other node
        self._unreached_until: dict[tuple[int, int], float] = {}  # by node and boot

    def begin(self) -> None:
        """From now on, poll which nodes can't reach each other."""
        now, nodes = self._world.clock.now, self._world.nodes
        homes = [(node, node) for node in nodes], [(gateway, gateway.live_home) for gateway in self._world.gateways]
        for one, home in chain(*homes):
            for boot, other in product(range(one.boot + 1), nodes):
                is_linked = boot == one.boot and home is not None and self._are_linked(home, other)
                if is_linked or not other.is_running:
                    self._linked_at[one.id, boot, other.id] = now
                elif now - self._linked_at.setdefault((one.id, boot, other.id), now) >= _UNREACHED_S:
                    self._unreached_until[one.id, boot] = now + _RIPPLE_S
        self._world.clock.after(_POLL_S, self.begin)

    def _are_linked(self, one: SimNode, other: SimNode) -> bool:
        return one is other or self._world.network.is_up(one.id, other.id)

    # --- a web client learns ------------------------------------------------------------------------------------------

    def on_list(self, browser: Browser, members: list[str]) -> None:
        if browser.user not in members or len(set(members)) < len(members):
            self._world.say("E1", ROOM, f"{browser.name} of {browser.user} got the list {members}")
        browser.members = set(members)

    def on_change(self, browser: Browser, member: str, has_come: bool) -> None:
        members = browser.members
        if members is None:  # it has unsubscribed, and the node does not know yet
            return
        if (member in members) == has_come or member == browser.user:
            what = f"{member} {'came' if has_come else 'is gone'}"
            self._world.say(
                "E1", ROOM, f"{browser.name} of {browser.user}, who sees {sorted(members)}, learns that {what}"
            )
        members.symmetric_difference_update([member])

    def on_refused(self, browser: Browser, socket: WebSocketClient, status: int) -> None:
        """Checks that a presence subscription was refused only for lack of room (E9).

        A leader may also have removed the member at once, if it took the node for dead.
        """
        self._world.tally.members_refused += 1
        origin = int(socket.session.socket_id.partition(".")[0])
        was_left_out = (origin, browser.user.encode()) in self._table.ever_left_out
        if status != 413 or not (was_left_out or self._may_lack_room((socket.node.id, socket.boot))):
            self._world.say("E9", ROOM, f"{browser.name} of {browser.user} was refused with {status}, and had room")

    def _may_lack_room(self, boot: tuple[int, int]) -> bool:
        """True if a node may have been taken for dead, and others may have filled the room of its members."""
        return bool(self._table.ever_left_out) and boot in self._unreached_until

    def on_update(self, shard: int, update: PresenceUpdate, changes: Sequence[MemberChange]) -> None:
        if self._world.swarm.has_small_presence:
            self._table.on_update(shard, update)
        self.on_changes(changes)

    def on_changes(self, changes: Sequence[MemberChange]) -> None:
        """Checks that no presence member is removed before its grace time is over (E3). Called once for each entry."""
        now = self._world.clock.now
        new_infos = {change[:2] for change in changes if change.has_come and not change.hooks}
        for change in changes:
            if change[:2] in new_infos and not change.hooks:
                continue
            web_clients = [browser for browser in self.browsers if browser.user.encode() == change.member]
            for web_client in web_clients if not change.has_come else ():
                seen_at = now if web_client.members is not None else web_client.left_at
                is_unreached = now < self._unreached_until.get(web_client.subscribed_at, 0.0)
                is_excused = is_unreached or self._may_lack_room(web_client.subscribed_at)
                if now - seen_at < WEB_GRACE_S - _TOLERANCE_S and not is_excused:
                    self._world.say(
                        "E3",
                        ROOM,
                        f"{web_client.user} is gone, and {web_client.name} was there {now - seen_at:.2f} s before",
                    )

    # --- peace --------------------------------------------------------------------------------------------------------

    def unsettled(self) -> Iterator[str]:
        """Yields a text for each wrong list of members at a web client (E2), and for what the webhooks lack (E4)."""
        staying = [browser for browser in self.browsers if not browser.has_left]
        present = {browser.user for browser in staying}
        for each in staying:
            if each.members != present:
                yield f"{each.name} of {each.user} sees {each.members and sorted(each.members)}, not {sorted(present)}"
        if self.hooks.present != present:
            yield f"webhooks say {sorted(self.hooks.present)}, not {sorted(present)}"
        if self.hooks.unposted:
            yield f"webhooks lack {sorted(self.hooks.unposted)}"

    def still_left_out(self) -> Iterator[str]:
        """Yields a text for each wrong watchlist, and one if webhooks report the wrong channels as occupied (E8)."""
        staying = [browser for browser in self.browsers if not browser.has_left]
        online = {browser.user for browser in staying}
        for each in staying:
            if each.online != online:
                yield f"the watchlist of {each.name} has {sorted(each.online)} online, not {sorted(online)}"
        occupied = {channel for channel in self.hooks.occupied if channel.startswith(FILLER)}
        if occupied != self.kept_fillers:
            yield f"webhooks say that {sorted(occupied)} are occupied, not {sorted(self.kept_fillers)}"
