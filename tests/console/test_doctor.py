"""Each trouble is named when it is planted in the facts of a healthy cluster, and nothing else is."""

from __future__ import annotations

import re

import pytest

from riverbus.cli.status import exit_code
from riverbus.console.detectors import APP_RULE, CHANGE, REPLICAS, UPGRADE
from riverbus.console.doctor import examine
from riverbus.console.facts import Facts, Held
from riverbus.console.troubles import TROUBLES
from riverbus.core.model.budgets import Fill
from riverbus.core.model.rules import ChannelRule
from riverbus.core.model.status import (
    BackupInventory,
    BackupStatus,
    GatewayStatus,
    LostEdge,
    OutboxStatus,
    WebhookFailures,
    WebhookStatus,
)
from riverbus.core.pusher.provider_keys import FAILING_JWKS
from riverbus.core.pusher.served_apps import UNSERVED_APPS
from riverbus.core.sessions.clients import GapReport, Lateness
from riverbus.core.sessions.relay_problems import RELAY_OF
from riverbus.core.storage.retention import APP_STORAGE
from tests.console.healthy import BUSY, CLIENT, DAY_S, GROUP, HEALTHY, change, machine


def with_node(node: str, **more: object) -> Facts:
    return change(HEALTHY, machines={**HEALTHY.machines, node: machine(node, **more)})


def minute(node: str, **more: object) -> Facts:
    return with_node(node, minute=change(BUSY, **more))


def without(node: str, unlinked_by: str) -> Facts:
    """The node does not answer, and these have no link to it."""
    others = {
        other: machine(other, unlinked=[node] if other in unlinked_by else []) for other in "123" if other != node
    }
    return change(HEALTHY, machines=others, silent=[node])


def apart(*unlinked: str, silent: str = "") -> Facts:
    """All others answer. `unlinked` says to which nodes each of 1, 2 and 3 has no link."""
    alone = {"unready": ["no majority"], "leads_most": 0}
    machines = {
        node: machine(node, unlinked=[*others], **({"lacks": [*others], **alone} if len(others) > 1 else {}))
        for node, others in zip("123", unlinked, strict=True)
        if node not in silent
    }
    return change(HEALTHY, machines=machines, silent=list(silent))


def late(late_s: float, left_s: float) -> Facts:
    return change(HEALTHY, late={"2": [change(CLIENT, late=Lateness("a", late_s, left_s, 1))]})


WARNED = {"clients' memory": "clients take much"}
APART = {"clock of node 3": "the clock of node 3 is 5 s ahead of the others' clocks: does it run NTP?"}
ODD = "the configuration of node 3 differs from this node's: durable.keep: 5m there, 10m here"
PLANTED = {
    "two_clusters": (change(HEALTHY, clusters={"a:1": "0f", "b:1": "1e"}), "a:1 is in 0f, b:1 is in 1e"),
    "replicas_differ": (with_node("1", warnings={REPLICAS: "node 3 differs: replace it"}), "node 3 differs"),
    "node_down": (without("3", "12"), "node 3 does not respond"),
    "no_majority": (apart("23", "13", "12", silent="23"), "node 1 cannot reach node 2, 3"),
    "node_cut_off": (apart("23", "1", "1"), "node 1 is running but is cut off from the quorum"),
    "link_falls_silent": (
        change(
            without("3", "1"), machines={"1": machine("1", falling_silent=["3"], unlinked=["3"]), "2": machine("2")}
        ),
        "the connection between node 1 and node 3 repeatedly stalls",
    ),
    "node_mute": (without("3", ""), "node 3 is connected to the other nodes but does not respond"),
    "link_cut": (without("3", "1"), "node 1 and node 3 are both running but are not connected"),
    "disk_full": (
        with_node(
            "1",
            why_disk_full="no inodes",
            unready=["no inodes"],
            flush_waits_s=8.0,
            disk_full_s=0.0,
            warnings={"snapshots": "No space"},
        ),
        "the disk of node 1 is full: no inodes",
    ),
    "unready": (
        with_node("1", unready=["the log's disk is full"]),
        "node 1 cannot accept writes: the log's disk is full",
    ),
    "flush_stalled": (with_node("2", flush_waits_s=8.0), "node 2 has not finished a flush for 8 s"),
    "certificate_over": (with_node("1", certificates={"tls.cert": -3600.0}), "expired 60 min ago"),
    "history_damaged": (
        with_node("2", damaged_history=["history/1f"], warnings={"damaged history": "history/1f"}),
        "the history of node 2 is damaged: history/1f",
    ),
    "history_full": (
        with_node("1", budgets={"stored": Fill(9, 9)}, warnings={"disk budget": "no space: trim"}),
        "no space",
    ),
    "budget_nearly_full": (with_node("1", budgets={"apps": Fill(85, 100)}), "85% of its limit for added apps"),
    "loop_nearly_full": (with_node("1", lasting_work={"scripts": 0.7}), "70% of the last 5 minutes"),
    "disk_soon_full": (with_node("3", disk_full_s=18_000.0), "will be full in 5 h"),
    "unwritten": (
        with_node("2", warnings={"snapshots": "snapshots can't be written, so the log grows: Permission denied"}),
        "on node 2, snapshots can't be written, so the log grows: Permission denied",
    ),
    "change_stalled": (with_node("1", warnings={CHANGE: "no progress: start node 4"}), "no progress"),
    "workers_ending": (
        with_node("2", workers_ended={"worker-1": 2, "worker-4": 1}),
        "workers of node 2 have exited 3 times in ten minutes (worker-1, worker-4)",
    ),
    "edge_lost": (
        with_node("2", edges_lost=[LostEdge("paris", 40, 7)]),
        "edge paris disconnected unexpectedly from node 2 40 s ago",
    ),
    "edge_restarted": (
        with_node("2", edges_lost=[LostEdge("paris", 40, 7, is_back=True)]),
        "paris exited unexpectedly 40 s ago",
    ),
    "gateway_behind": (with_node("1", gateways=[GatewayStatus("paris", behind_s=8.0)]), "edge paris of node 1 is 8 s"),
    "late_subscriber": (late(100, 40), "worker at 10.0.0.9:1 on node 2 is 100 s behind in a"),
    "short_history": (
        change(HEALTHY, gaps=[GapReport(60, "a", 400.2, "x", ChannelRule())]),
        "no longer in its history",
    ),
    "rule_misses_app": (with_node("1", warnings={APP_RULE: "it misses 1:a: add a copy"}), "it misses 1:a"),
    "app_storage_full": (with_node("1", warnings={APP_STORAGE: "app 1 is full: raise it"}), "app 1 is full"),
    "unserved_apps": (with_node("1", warnings={UNSERVED_APPS: "app 1 collides: give it another id"}), "app 1 collides"),
    "failing_jwks": (with_node("1", warnings={FAILING_JWKS: "no keys for app 1: check it"}), "no keys for app 1"),
    "webhook_events_dropped": (
        with_node("1", webhooks={"7": WebhookStatus(failures=(WebhookFailures("URL", "status 500", False, 3, "a"),))}),
        "URL of app 7 were given up recently (3), the last one in the channel a. The last error: status 500",
    ),
    "webhook_failing": (
        with_node(
            "1",
            webhooks={"7": WebhookStatus(50_000, "URL", (WebhookFailures("URL", "refused", True, 0, "", 37, 50_000),))},
        ),
        "URL of app 7 are failing: refused. Events waiting: 37, the oldest for 50 s",
    ),
    "webhooks_behind": (
        with_node("1", webhooks={"7": WebhookStatus(50_000, "URL", waiting=37)}),
        "50 s for delivery to URL. Events waiting: 37",
    ),
    "outbox_relay_failing": (with_node("1", warnings={RELAY_OF + "shop": "it reports: a: b"}), "it reports: a: b"),
    "outbox_silent": (with_node("1", up_s=99, outboxes={"a;b": OutboxStatus(1, 40_000, 50_000)}), "'a;b' has reported"),
    "outbox_behind": (with_node("1", outboxes={"shop": OutboxStatus(oldest_ms=50_000)}), "shop has waited for 50 s"),
    "outbox_refused": (with_node("1", outboxes={"shop": OutboxStatus(refused=2)}), "rows of the outbox shop (2)"),
    "setting_in_doubt": (
        with_node("2", warnings={"doubt about a": "a is 3m: write 90d"}),
        "2 may be misconfigured: a is 3m",
    ),
    "backup_failed": (with_node("2", backup=BackupStatus(60, failed_at=9, why_failed="no bucket")), "2: no bucket"),
    "backup_warned": (with_node("2", backup=BackupStatus(inventory=BackupInventory("/b", 1, 0, ("full",)))), ": full"),
    "backup_overdue": (with_node("2", clock=97_201, backup=BackupStatus(86_400, good_at=1)), "is 27 h old"),
    "open_users": (
        with_node("1", open_users=1),
        "node 1 is reachable from other machines, and has users without a password (1)",
    ),
    "certificate": (
        with_node("2", certificates={"peer.tls.cert": 20 * DAY_S}),
        "peer.tls.cert of node 2 expires in 20 d",
    ),
    "clock": (with_node("1", warnings=APART), "the clock of node 3 is 5 s ahead"),
    "disks_slow": (
        with_node("2", flush_waits_s=5.0, are_disks_slow=True),
        "the disks of a majority of nodes take a second",
    ),
    "flush_slow": (minute("2", flush_ms=80.0), "takes 80 ms"),
    "behind": (with_node("1", behind_s={"2": 30.0, "3": 0.2}), "node 2 is 30 s behind"),
    "group_unread": (
        change(HEALTHY, groups=[change(GROUP, waits_s=3000.0, silent_s=None)]),
        "3 entries of jobs are waiting for the group mail, the oldest for 50 min",
    ),
    "group_pending": (
        change(HEALTHY, groups=[change(GROUP, oldest_s=7200.0)]),
        "consumer one of group mail has held an entry of jobs for 2 h",
    ),
    "loop_held": (with_node("1", held=[Held(9, 400, "b.py:2 g"), Held(30, 60, "a.py:1 f")]), "up to 400 ms, in b.py:2"),
    "stolen": (minute("1", stolen=0.3), "take 30% of the CPU time of node 1"),
    "crowded": (minute("1", idle=0.0, lag_ms=300.0), "other programs are using all CPUs"),
    "busy_channel": (minute("1", loop=0.99), "the channel a carries 90% of all traffic"),
    "uneven": (with_node("1", leads_least=5), "node 1 leads 5 shards, and node 3 leads 2"),
    "releases": (with_node("3", release="1.1"), "1.0 on node 1, 2; 1.1 on node 3"),
    "upgrade_unfinished": (with_node("1", warnings={UPGRADE: "not finished: finalize"}), "not been finalized"),
    "configurations": (with_node("1", warnings={"configuration of node 3": ODD}), "differs from that of node 1"),
    "warning": (with_node("2", warnings=WARNED), "clients take much"),
    "python": (with_node("2", is_optimised=False), "compiled without"),
}


def test_nothing_is_named_on_a_healthy_cluster() -> None:
    assert examine(HEALTHY) == []


def test_each_trouble_has_a_case_here() -> None:
    assert list(PLANTED) == [row.name for row in TROUBLES]


@pytest.mark.parametrize("name", PLANTED)
def test_a_planted_trouble_is_named_with_its_cure_and_nothing_else(name: str) -> None:
    facts, said = PLANTED[name]
    found = examine(facts)
    assert [finding.trouble for finding in found] == [name]
    assert said in found[0].what
    assert found[0].severity == TROUBLES[list(PLANTED).index(name)].severity
    assert found[0].effect
    assert found[0].cure
    assert not re.search(r"[{}]", f"{found[0].what}{found[0].effect}{found[0].cure}")


@pytest.mark.parametrize(
    "facts",
    [
        with_node("1", workers_ended={"worker-1": 1}, gateways=[GatewayStatus("paris", behind_s=1.0)]),
        with_node("1", edges_lost=[LostEdge("paris", 40)], gateways=[GatewayStatus("paris")]),
        with_node("1", edges_lost=[LostEdge("paris", 900, is_back=True)]),
        late(late_s=10, left_s=50),  # it has come less than half of the way
        late(late_s=1000, left_s=900),
        minute("1", stolen=0.5, seconds=20.0),  # too short a time
        minute("1", flush_ms=80.0, flushes=0.01),
        minute("1", idle=0.0, lag_ms=300.0, processors=1.8),  # it has the machine for itself
        with_node("1", leads_least=5, is_to_lead=False),
        change(HEALTHY, groups=[change(GROUP, waits_s=3000.0)]),  # its consumers are slow, but there
        with_node("3", disk_full_s=2 * DAY_S),
        with_node("1", clock=90_000, backup=BackupStatus(86_400, good_at=1)),  # the next one is on its way
        with_node("1", clock=90_000, backup=BackupStatus(86_400, scheduled_at=89_000)),  # the first one is
        with_node("1", clock=900_000, backup=BackupStatus(good_at=9, failed_at=5, reason="command")),
    ],
)
def test_what_is_harmless_or_passes_is_not_named(facts: Facts) -> None:
    assert examine(facts) == []


def test_an_outbox_is_not_silent_if_only_one_node_lacks_its_report_or_all_have_just_started() -> None:
    old, new = {"shop": OutboxStatus(silent_ms=90_000)}, {"shop": OutboxStatus(silent_ms=4000)}
    one_lags = {node: machine(node, up_s=99, outboxes=old if node == "3" else new) for node in "123"}
    started = {node: machine(node, up_s=3, outboxes=old) for node in "123"}
    assert examine(change(HEALTHY, machines=one_lags)) == examine(change(HEALTHY, machines=started)) == []


def test_the_worst_comes_first_and_nothing_is_said_twice() -> None:
    """A node is down; the others also warn of each other's configurations, from both sides."""
    facts = without("3", "12")
    odd = {
        "1": {"configuration of node 2": ODD.replace("3", "2"), **APART},
        "2": {"configuration of node 1": ODD.replace("3", "1"), **APART},
    }
    machines = {node: change(facts.machines[node], warnings=odd[node], leads_least=4, leads_most=4) for node in "12"}
    assert [finding.trouble for finding in examine(change(facts, machines=machines))] == [
        "node_down",
        "clock",
        "configurations",
    ]


def test_what_several_nodes_have_is_said_once_with_their_names() -> None:
    shared = {"is_optimised": False, "open_users": 1, "warnings": {"snapshots": "no room", **WARNED}}
    machines = {node: machine(node, budgets={"files": Fill(900 + int(node), 1024)}, **shared) for node in "12"} | {
        "3": machine("3")
    }
    found = examine(change(HEALTHY, machines=machines))
    assert [finding.trouble for finding in found] == ["files", "unwritten", "open_users", "warning", "python"]
    assert all("node 1, 2" in finding.what + finding.effect for finding in found)
    assert "901 / 902 of 1024" in found[0].what


def test_a_command_for_one_node_is_never_given_several() -> None:
    machines = {node: machine(node, flush_waits_s=8.0) for node in "123"}
    assert [finding.cure[-7:] for finding in examine(change(HEALTHY, machines=machines))] == [
        f"drain {node}" for node in "123"
    ]


def test_the_odd_one_of_three_configurations_is_named() -> None:
    warnings = {
        "1": {"configuration of node 3": ODD},
        "2": {"configuration of node 3": ODD},
        "3": {"configuration of node 1": "1 differs", "configuration of node 2": "2 differs"},
    }
    facts = change(HEALTHY, machines={node: machine(node, warnings=warnings[node]) for node in "123"})
    assert [finding.what for finding in examine(facts)] == [
        "the configuration of node 3 differs from that of node 1: durable.keep: 5m there, 10m on node 1"
    ]


def test_how_many_more_may_fail_is_said() -> None:
    assert "stops accepting writes if it loses 1 more" in examine(without("3", "12"))[0].effect
    # The nodes say it, because a learner is a node and has no vote.
    for margin in (1, 2):
        machines = {node: machine(node, unlinked=["5"], margin=margin) for node in "123"}
        [down] = examine(change(HEALTHY, machines=machines, silent=["5"]))
        assert f"stops accepting writes if it loses {margin} more" in down.effect


def test_salvage_is_named_only_where_too_few_nodes_answer_and_never_without_a_warning() -> None:
    """A node that is cut off sees the same as one whose neighbours have burnt down."""
    [alone] = examine(apart("23", "13", "12", silent="23"))
    assert "a network partition look the same from here" in alone.cure
    assert alone.cure.endswith("Only if you know that their disks are permanently lost, run: riverbus salvage")
    for facts in (apart("23", "1", "1"), apart("23", "13", "12", silent="3"), apart("23", "13", "12")):
        assert examine(facts)
        assert not [finding for finding in examine(facts) if "salvage" in finding.cure]


def test_a_cure_names_a_command_that_works() -> None:
    """Commands take the number of a node, also if it has its second disk."""
    machines = {node: machine(node, unlinked=["3.1"]) for node in "12"}
    [down] = examine(change(HEALTHY, machines=machines, silent=["3.1"]))
    assert down.cure.endswith("permanently lost, run: riverbus member replace 3")
    [slow] = examine(change(HEALTHY, machines={"3.1": change(machine("3", flush_waits_s=8.0), node="3.1")}))
    assert slow.cure.endswith("riverbus drain 3")


@pytest.mark.parametrize("name", PLANTED)
def test_no_cure_removes_data_or_sets_a_rule_without_knowing_the_present_one(name: str) -> None:
    [finding] = examine(PLANTED[name][0])
    removing = (
        r"BUS.RULE (SET|DEL)|ERASE|XTRIM|\bDEL\b|DESTROY|FLUSH|KILL|keep less|\btrim\b|(^|, )lower limits.retained"
    )
    known = ["BUS.RULE SET"] if name == "short_history" else []  # test_longer_history.py checks that it keeps the rest
    assert [found[0] for found in re.finditer(removing, finding.cure)] == known
    assert "delete" not in finding.cure.replace("delete what you no longer need", "")


def test_a_cure_for_a_group_names_its_database() -> None:
    """Otherwise it would concern the group of the same name in database 0."""
    group = change(GROUP, database=2, waits_s=3000.0, silent_s=None, oldest_s=7200.0)
    unread, pending = examine(change(HEALTHY, groups=[group]))
    assert "of jobs in database 2 are waiting" in unread.what
    assert unread.cure.endswith("SELECT 2, then XINFO CONSUMERS jobs mail")
    assert "SELECT 2, then XAUTOCLAIM jobs mail " in pending.cure


@pytest.mark.parametrize(
    ("name", "pattern", "argument"),
    [
        ("jobs$(touch x)", "'jobs$(touch x)'", "'jobs$(touch x)'"),
        ("*", r'"\\*"', '"*"'),
        ("a b", '"a b"', '"a b"'),
        ("a\nFLUSHALL", r'"a\nFLUSHALL"', r'"a\nFLUSHALL"'),
    ],
)
def test_a_cure_concerns_only_what_has_this_name(name: str, pattern: str, argument: str) -> None:
    group = change(GROUP, stream=name, waits_s=3000.0, silent_s=None)
    gap, unread = examine(change(HEALTHY, gaps=[GapReport(60, name, 400, "x", ChannelRule())], groups=[group]))
    assert f"BUS.RULE SET {pattern} COUNT" in gap.cure
    assert unread.cure.endswith(f"XINFO CONSUMERS {argument} mail")


def test_who_loses_messages_already_is_named() -> None:
    assert "is already losing messages" in examine(late(late_s=8, left_s=0))[0].effect


def test_a_name_with_braces_is_only_a_name() -> None:
    facts = change(HEALTHY, gaps=[GapReport(60, "{node}", 400, "{0}", ChannelRule())])
    assert "{node}" in examine(facts)[0].what


@pytest.mark.parametrize(
    ("field", "text", "cure"),
    [
        ("refused_certificates", "10.0.0.3: it has expired", "renew the peer.tls certificate that other nodes reject"),
        (
            "refused_members",
            "node 3: the peer has a different cluster secret",
            "fix the reason why nodes reject each other",
        ),
    ],
)
def test_why_a_node_is_refused_is_named_before_a_lost_disk(field: str, text: str, cure: str) -> None:
    """It looks like one that is down."""
    machines = {node: machine(node, unlinked=["3"], **{field: [text]}) for node in "12"}
    [finding] = examine(change(HEALTHY, silent=["3"], machines=machines))
    assert finding.trouble == "node_down"
    assert finding.cure.startswith(f"{cure} ({text}); otherwise restart the node")


@pytest.mark.parametrize(("name", "code"), [("edge_restarted", 0), ("uneven", 1), ("node_down", 2)])
def test_the_exit_code_follows_the_worst_finding(name: str, code: int) -> None:
    assert exit_code(examine(PLANTED["edge_restarted"][0]) + examine(PLANTED[name][0])) == code
