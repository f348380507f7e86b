"""What a node's log says of itself: each change once, however many clients cause it."""

from __future__ import annotations

from copy import deepcopy

import structlog

from riverbus.core.access.users import DenialLog
from riverbus.core.model.counters import REPLIES_UNREAD, WINDOW_PASSED, Counters
from riverbus.core.model.status import ShardStatus, Status
from riverbus.runtime.admin.logs import GIVEN_UP, REFUSALS_SHOWN, Watch


def test_changes_of_a_node_are_lines_of_its_log() -> None:
    counters, refused = Counters(), DenialLog()
    status = Status(shards=[ShardStatus(0, "leader"), ShardStatus(1)], reasons=["no majority"])
    status.sessions.dropped = counters.dropped
    watch = Watch(lambda: 0)

    def said() -> list[str]:
        with structlog.testing.capture_logs() as lines:
            watch.poll(deepcopy(status), 100.0, refused, counters.last_dropped)
        return [line["event"] for line in lines]

    assert said() == ["this node cannot take writes", "this node leads more shards"]
    assert said() == []

    status.disk_full = True
    assert (said(), said()) == (["the disk is full: publishes are refused"], [])
    status.disk_full = False
    assert said() == ["the disk has free space again: publishes are accepted"]

    status.reasons.clear()
    status.shards[0].role = "follower"
    counters.drop(REPLIES_UNREAD, "reports at 10.0.0.9:4000")
    counters.drop(REPLIES_UNREAD, "reports at 10.0.0.9:4001")
    counters.drop(WINDOW_PASSED, "10.0.0.9:4002")
    for number in range(REFUSALS_SHOWN + 3):
        refused.add("auth", "toplevel", b"AUTH", f"user{number}", "id=3 addr=10.0.0.9:4003", 1.0, 1)
    assert said() == [
        "this node takes writes again",
        "this node leads fewer shards",
        *["a login was refused"] * REFUSALS_SHOWN,
        "more requests were denied: see ACL LOG",
        GIVEN_UP[WINDOW_PASSED],
        GIVEN_UP[REPLIES_UNREAD],
    ]
    assert said() == []


def test_an_edge_does_not_call_itself_a_node() -> None:
    watch = Watch(lambda: 0)
    with structlog.testing.capture_logs() as lines:
        for reasons in (["no home"], []):
            watch.poll(Status(is_gateway=True, reasons=reasons), 0.0, DenialLog(), {})
    assert [line["event"] for line in lines] == ["this edge cannot take writes", "this edge takes writes again"]


def test_an_attack_on_a_password_is_a_line_a_second_with_the_number_of_attempts() -> None:
    refused = DenialLog()
    watch = Watch(lambda: 0)

    def counts(users: list[str]) -> list[int]:
        for user in users:
            refused.add("auth", "toplevel", b"AUTH", user, "id=3 addr=10.0.0.9:4003", 1.0, 1)
        with structlog.testing.capture_logs() as lines:
            watch.poll(Status(), 0.0, refused, {})
        return [line["count"] for line in lines]

    assert counts(["admin"] * 300) == [300]
    assert counts(["admin"] * 200 + ["root"]) == [200, 1]
    assert counts([]) == []
    refused.clear()
    assert counts(["admin"] * 7) == [7]
    assert counts([f"user{number}" for number in range(1000)]) == [*[1] * REFUSALS_SHOWN, 1000 - REFUSALS_SHOWN]
