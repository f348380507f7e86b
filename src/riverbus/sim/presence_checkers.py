"""Judges what web clients learn about the members of their presence channel (browsers.py).

E1: for each member, a client gets "added" and "removed" in turns. E2: in peace each client soon shows exactly the users
who have a subscribed client. E3: a member who was away for less than the grace period is not removed, even if nodes
die.

E4: a webhook gets each change, in the order of the log, and the client events that were delivered. A repeated hook has
the same number.

A node that others can't reach for some seconds counts as dead, and so do its clients: E3 excuses their removal. The
links of a restarted node do not count for its earlier boots. A gateway is reached through its home.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain, product
from typing import TYPE_CHECKING, Any

from riverbus.limits import DEPARTED_S, WEB_GRACE_S
from riverbus.sim.checkers import Violation

if TYPE_CHECKING:
    from riverbus.core.model.presence import MemberChange
    from riverbus.sim.clock import Clock
    from riverbus.sim.gateway import SimGateway
    from riverbus.sim.network import Network
    from riverbus.sim.node import SimNode

_POLL_S = 0.5
_UNREACHED_S = DEPARTED_S - 2 * _POLL_S
_RIPPLE_S = 5.0  # what a leader wrote about an unreached node comes into force so long after it is back
_TOLERANCE_S = 0.2


class PresenceMember:
    """What the checker knows of a browser in the presence channel."""

    name: str
    user: str
    has_left: bool
    members: set[str] | None = None  # as the browser shows them; None while it is not subscribed
    subscribed_at = 0, 0  # the node at which it is subscribed, and the boot of that node
    left_at = -1e9  # when it was last subscribed, as far as it knows

    @property
    def is_subscribed(self) -> bool:
        return self.members is not None


class _Line:
    """The hooks that webhooks got for one channel."""

    def __init__(self) -> None:
        self.last = 0  # the number of the last hook
        self.is_occupied = False


class HookChecker:
    """A backend that takes webhooks. `present` is what it knows of the presence channel's members."""

    def __init__(self, clock: Clock, violations: list[Violation]) -> None:
        self.violations = violations
        self.present: set[str] = set()
        self._clock = clock
        self._events: dict[str, object] = {}  # by name
        self._lines: dict[str, _Line] = {}  # by channel
        self._said: set[str] = set()  # the texts that web clients said to each other
        self._heard: set[str] = set()  # the texts that other web clients have heard
        self._posted: set[str] = set()

    def on_said(self, text: str) -> None:
        self._said.add(text)

    def on_heard(self, app: str, text: str) -> None:
        """Only the first app has webhooks."""
        if app == "1":
            self._heard.add(text)

    @property
    def unposted(self) -> set[str]:
        """The texts that web clients have heard from each other, but the backend has not."""
        return self._heard - self._posted

    def on_request(self, names: str, body: dict[str, Any]) -> None:
        """`names` is X-Riverbus-Hook."""
        for name, event in zip(names.split(","), body["events"], strict=True):
            if name not in self._events:
                self._events[name] = event
                self._on_event(name, event)
            elif self._events[name] != event:
                self._say(f"{name} was {self._events[name]}, and is {event}")

    def _on_event(self, name: str, event: dict[str, Any]) -> None:
        line = self._lines.setdefault(event["channel"], _Line())
        number = int(name.partition("-")[2])
        is_right, line.last = number > line.last, number
        match event["name"]:
            case "client_event":
                text = event["data"]
                is_right = is_right and text in self._said and text not in self._posted
                self._posted.add(text)
            case "member_added" | "member_removed" as change:
                user = event["user_id"]
                is_right = is_right and (change == "member_added") != (user in self.present)
                self.present.symmetric_difference_update([user])
            case change:
                is_empty = event["channel"] != "presence-room" or not self.present
                is_right = is_right and is_empty and (change == "channel_occupied") != line.is_occupied
                line.is_occupied = not line.is_occupied
        if not is_right:
            self._say(f"{name} {event} came while {sorted(self.present)} were there")

    def _say(self, text: str) -> None:
        self.violations.append(Violation("E4", "webhooks", f"at {self._clock.now:.3f} {text}"))


class PresenceChecker:
    def __init__(
        self,
        clock: Clock,
        network: Network,
        nodes: Sequence[SimNode],
        gateways: Sequence[SimGateway],
        browsers: Sequence[PresenceMember],
    ) -> None:
        """`nodes` and `browsers` are all there are, also those that come later."""
        self._clock = clock
        self._network = network
        self._nodes = nodes
        self._gateways = gateways
        self.browsers = browsers
        self.violations: list[Violation] = []
        self.hooks = HookChecker(clock, self.violations)
        self._linked_at: dict[tuple[int, int, int], float] = {}  # by node, boot, and other node
        self._unreached_until: dict[tuple[int, int], float] = {}  # by node and boot

    def begin(self) -> None:
        """From now on, poll which nodes can't reach each other."""
        now, nodes = self._clock.now, self._nodes
        homes = [(node, node) for node in nodes], [(gateway, gateway.live_home) for gateway in self._gateways]
        for one, home in chain(*homes):
            for boot, other in product(range(one.boot + 1), nodes):
                is_linked = boot == one.boot and home is not None and self._are_linked(home, other)
                if is_linked or not other.is_running:
                    self._linked_at[one.id, boot, other.id] = now
                elif now - self._linked_at.setdefault((one.id, boot, other.id), now) >= _UNREACHED_S:
                    self._unreached_until[one.id, boot] = now + _RIPPLE_S
        self._clock.after(_POLL_S, self.begin)

    def _are_linked(self, one: SimNode, other: SimNode) -> bool:
        return one is other or self._network.is_up(one.id, other.id)

    # --- a web client learns ------------------------------------------------------------------------------------------

    def on_list(self, browser: PresenceMember, members: list[str]) -> None:
        if browser.user not in members or len(set(members)) < len(members):
            self._say("E1", f"{browser.name} of {browser.user} got the list {members}")
        browser.members = set(members)

    def on_added(self, browser: PresenceMember, member: str) -> None:
        self._on_change(browser, member, has_come=True)

    def on_removed(self, browser: PresenceMember, member: str) -> None:
        self._on_change(browser, member, has_come=False)

    def _on_change(self, browser: PresenceMember, member: str, has_come: bool) -> None:
        members = browser.members
        if members is None:  # it has unsubscribed, and the node does not know yet
            return
        if (member in members) == has_come or member == browser.user:
            what = f"{member} {'came' if has_come else 'is gone'}"
            self._say("E1", f"{browser.name} of {browser.user}, who sees {sorted(members)}, learns that {what}")
        members.symmetric_difference_update([member])

    def on_left(self, browser: PresenceMember) -> None:
        """The web client has unsubscribed."""
        browser.members, browser.left_at = None, -1e9

    def on_lost(self, browser: PresenceMember) -> None:
        """The web client's connection is gone."""
        if browser.members is not None:
            browser.members, browser.left_at = None, self._clock.now

    def on_changes(self, changes: Iterable[MemberChange]) -> None:
        """The log has members who came or went. Called once for each entry."""
        now = self._clock.now
        for change in changes:
            web_clients = [browser for browser in self.browsers if browser.user.encode() == change.member]
            for web_client in web_clients if not change.has_come else ():
                seen_at = now if web_client.is_subscribed else web_client.left_at
                is_unreached = now < self._unreached_until.get(web_client.subscribed_at, 0.0)
                if now - seen_at < WEB_GRACE_S - _TOLERANCE_S and not is_unreached:
                    self._say(
                        "E3", f"{web_client.user} is gone, and {web_client.name} was there {now - seen_at:.2f} s before"
                    )

    def _say(self, rule: str, text: str) -> None:
        self.violations.append(Violation(rule, "presence-room", f"at {self._clock.now:.3f} {text}"))

    # --- peace --------------------------------------------------------------------------------------------------------

    def is_settled(self) -> bool:
        """E2, and that nothing is missing of E4."""
        staying = [browser for browser in self.browsers if not browser.has_left]
        present = {browser.user for browser in staying}
        has_all_hooks = self.hooks.present == present and not self.hooks.unposted
        return has_all_hooks and all(browser.members == present for browser in staying)

    def describe(self) -> str:
        web_clients = [
            f"{each.name} of {each.user} sees {each.members and sorted(each.members)}" for each in self.browsers
        ]
        gone = [browser.name for browser in self.browsers if browser.has_left]
        posted = f"webhooks say {sorted(self.hooks.present)}, and not {sorted(self.hooks.unposted)}"
        return "; ".join([*web_clients, posted, f"gone: {gone}"])
