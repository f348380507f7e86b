"""A user who returns with a different `user_info` has not left, whichever processes the connections use."""

from itertools import product

import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.messages.pusher import Webhook
from tests.core.gateway.rig import Home
from tests.core.pusher.attending import APP, LISTED, Page
from tests.core.pusher.test_hooks import URL, FakePoster

ROOM = "presence-room"
HOOKED = replace(APP, has_counts=True, webhooks=(Webhook(url=URL),))
PLACES = ("node", "worker", "edge")


class Site:
    """A node with a worker, an edge and a webhook receiver."""

    def __init__(self) -> None:
        self.home = Home()
        node = self.home.engine.pusher
        node.configure([HOOKED])
        self.poster = node.hooks.poster = FakePoster()
        worker, edge = self.home.add_gateway(is_worker=True), self.home.add_gateway()
        self.places = {"node": node, "worker": worker.pusher, "edge": edge.pusher}

    def join(self, place: str, user: str, info: object) -> Page:
        page = Page(self.places[place], HOOKED)
        page.join(ROOM, user, info)
        self.home.settle()
        return page

    def posted(self) -> list[str]:
        """Waits beyond the grace period, and returns the names of the events that the receiver accepted meanwhile."""
        for _ in range(4 * int(HOOKED.grace_s + 2)):
            self.home.advance(0.25)
            self.poster.answer()
        return [event["name"] for event in self.poster.take()]


def infos_seen_by(page: Page) -> dict[str, object]:
    """Builds the member list from everything that the page has received, as a client library does."""
    members = {}
    for event, data in page.take():
        if event == LISTED:
            members = data["presence"]["hash"]
        elif event.endswith("member_added"):
            assert data["user_id"] not in members
            members[data["user_id"]] = data["user_info"]
        elif event.endswith("member_removed"):
            del members[data["user_id"]]
    return members


@pytest.mark.parametrize("is_alone", [True, False])
@pytest.mark.parametrize(("before", "after"), list(product(PLACES, PLACES)))
def test_a_reload_with_new_info_causes_no_webhook_event(before, after, is_alone):
    site = Site()
    others = [] if is_alone else [site.join(place, "ann", 0) for place in PLACES]
    bob = site.join(before, "bob", 1)
    assert site.posted() == ["channel_occupied", *["member_added"] * (1 if is_alone else 2)]

    bob.session.on_closed()
    bob = site.join(after, "bob", 22)
    assert site.posted() == []
    for page in (*others, site.join(before, "cleo", 0)):
        assert infos_seen_by(page)["bob"] == 22

    bob.session.on_closed()
    assert site.posted() == ["member_added", "member_removed"]  # Cleo has joined, and Bob has really left


@pytest.mark.parametrize(("first", "second"), [("node", "node"), ("node", "edge"), ("worker", "node")])
def test_closing_the_first_of_two_tabs_causes_no_webhook_event(first, second):
    site = Site()
    tab = site.join(first, "bob", 1)
    other_tab = site.join(second, "bob", 2)
    assert site.posted() == ["channel_occupied", "member_added"]
    tab.session.on_closed()
    assert site.posted() == []
    other_tab.session.on_closed()
    assert site.posted() == ["member_removed", "channel_vacated"]


@pytest.mark.parametrize("place", PLACES)
def test_a_reload_with_new_info_keeps_the_member_in_an_overfull_table(place, monkeypatch):
    site = Site()
    ann, bob = site.join("node", "ann", 0), site.join(place, "bob", 1)
    site.posted()
    monkeypatch.setattr(limits, "PRESENCE_MEMBERS_MAX", 1)
    monkeypatch.setattr(limits, "PRESENCE_MEMORY_PERCENT", 0)
    bob.session.on_closed()
    bob = site.join(place, "bob", 2)
    assert site.posted() == []
    assert infos_seen_by(ann) == infos_seen_by(bob) == {"ann": 0, "bob": 2}


def test_a_full_table_does_not_grow_by_a_longer_info(monkeypatch):
    site = Site()
    ann, bob = site.join("node", "ann", 0), site.join("node", "bob", 1)
    site.posted()
    monkeypatch.setattr(limits, "PRESENCE_MEMBERS_MAX", 2)
    monkeypatch.setattr(limits, "PRESENCE_MEMORY_PERCENT", 0)
    bob.session.on_closed()
    bob = site.join("node", "bob", "longer")
    assert site.posted() == []
    assert (infos_seen_by(ann)["bob"], infos_seen_by(bob)["bob"]) == (1, "longer")
