"""A WebSocket that subscribes at a lagging process receives no event from before its subscription."""

import pytest

from riverbus.messages.pusher import Join
from tests.core.pusher.browser import SUCCEEDED
from tests.core.pusher.test_admissions import Court, heard


@pytest.mark.parametrize("since", [None, "now"])
@pytest.mark.parametrize("channel", ["news", "presence-room"])  # the bystander is the same member
def test_a_lagging_edge_delivers_no_acknowledged_event_to_a_new_subscriber(channel, since):
    court = Court("edge")
    bystander = court.subscribe(channel)
    turn, court.linked.turn = court.linked.turn, lambda: False
    court.say(channel, "stop")
    page = court.subscribe(channel, since)
    court.linked.turn = turn
    court.say("other", "the edge catches up")
    court.say(channel, "go")
    assert (heard(page), heard(bystander)) == (["go"], ["stop", "go"])


def test_each_request_that_waits_for_the_read_index_is_confirmed():
    court = Court("edge")
    page = court.page()
    assert [event for event, _ in court.tell(page, *[Join("news")] * 3)] == [SUCCEEDED] * 3
