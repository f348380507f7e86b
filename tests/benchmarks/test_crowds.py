"""The crowd benchmark computes its figures correctly, notices planted faults, and imitates the retries of pusher-js."""

import asyncio
from dataclasses import replace

import pytest
from websockets.sync.server import serve  # noqa: TID253 - without TLS

from benchmarks import crowd_report, crowd_run, crowds, failure_servers
from benchmarks.crowd_measures import Absence, Episode, Publish, combined
from benchmarks.failures import follower, kill
from benchmarks.harness import PEERS
from benchmarks.site_load import visiting
from tests.benchmarks.test_failures import serving, with_generator
from tests.kit.programs import need
from tests.kit.waiting import keep_up


def absence(address, lost, *attempts, is_back=True):
    return Absence(address, lost, attempts, attempts[-1][1] if is_back else 0, is_resumed=is_back)


RETURNS = [absence("a", 100, (101, 102)), absence("b", 100.5, (101.5, 103))]
EPISODE = Episode(100, 100, 130, {"a", "b"}, RETURNS, [], 0)


def figures(**changes):
    return combined([replace(EPISODE, **changes).figures()], paced_per_s=2)


def test_the_rate_counts_from_the_first_retry_and_the_time_from_the_failure():
    expected = {"bystanders": 0, "missing": 0, "leave_s": 0.5, "back_s": 3, "returned_per_s": 1, "share_of_paced": 0.5}
    assert figures().items() >= expected.items()


def test_every_disconnection_that_the_failure_does_not_explain_is_counted():
    others = [absence("c", 101, (102, 103)), absence("a", 104, (105, 106))]
    assert figures(absences=RETURNS + others, lost_redis_subscribers=1)["bystanders"] == 3


def test_a_visitor_who_is_still_away_or_never_left_is_missing():
    absences = [RETURNS[0], absence("b", 100, (101, 102), (116, 0), is_back=False)]
    expected = {"missing": 2, "returned": 1, "failed_attempts": 1, "leave_s": 30, "back_s": 30}
    assert figures(absences=absences, displaced={"a", "b", "c"}).items() >= expected.items()


def test_attempts_that_failed_while_all_servers_were_down_do_not_start_the_clock():
    absences = [absence("a", 100, (101, 102), (116, 117)), absence("b", 100, (101, 102), (116, 118))]
    assert figures(absences=absences, available=110).items() >= {"return_s": 2, "back_s": 18}.items()


def test_publishes_count_from_the_first_retry_even_if_they_have_not_ended():
    publishes = [Publish(True, 100, 105, 1), Publish(True, 101, 101.25, 0), Publish(False, 120, 0, 0)]
    expected = {"failover_publish_s": 5, "kept_publish_s": 0.25, "new_publish_s": 10}
    assert figures(publishes=publishes).items() >= expected.items()


def test_a_rolling_restart_adds_the_counts_and_keeps_the_worst_wait():
    expected = {"displaced": 4, "leave_s": 0.5, "returned_per_s": 1}
    assert combined([EPISODE.figures()] * 2, 2).items() >= expected.items()


GOOD = figures() | {"share_of_paced": 0.8, "kept_publish_s": 1, "new_publish_s": 1, "steal_percent": 0}


@pytest.mark.parametrize(
    ("scenario", "ours", "status"),
    [
        ("kill", {}, 0),
        ("kill", {"bystanders": 1}, 1),
        ("kill", {"missing": 1}, 1),
        ("kill", {"share_of_paced": 0.69}, 1),
        ("kill", {"kept_publish_s": 2.1}, 1),
        ("kill", {"new_publish_s": 2.1}, 1),
        ("kill", {"back_s": 3.1}, 1),
        ("freeze", {"leave_s": 5.1}, 1),
        ("restart", {"leave_s": 5.1}, 0),
    ],
)
def test_the_command_fails_if_riverbus_misses_a_floor(monkeypatch, scenario, ours, status):
    outcomes = {crowds.RIVERBUS: GOOD | ours, crowds.CENTRIFUGO: GOOD | {"bystanders": 9}}
    monkeypatch.setattr(crowds, "run_once", lambda system, *_: dict(outcomes[system]))
    assert crowds.main(["--scenario", scenario]) == status


def test_the_table_does_not_show_a_crowd_that_stayed_away_as_back(monkeypatch):
    monkeypatch.setattr(crowds, "run_once", lambda system, *_: GOOD | {"missing": system is crowds.CENTRIFUGO})
    lines = crowd_report.section([row for row in crowds.measure(crowds.FULL) if row.kind != "check"])
    assert "| Time until the crowd was back | 3 s | 3 s | not within 3 s |" in lines
    assert sum(line.startswith("###") for line in lines) == len(crowds.SCENARIOS)


@with_generator
@pytest.mark.parametrize(("code", "delay"), [(1001, 1), (4100, 1), (4200, 0), (4009, None)])
def test_a_visitor_obeys_the_close_codes_of_pusher_js(code, delay):
    codes = [code]

    def handle(socket):
        socket.send('{"event":"pusher:connection_established","data":{"socket_id":"1.1"}}')
        for channel in "abc":
            socket.recv(10)
            socket.send(f'{{"event":"pusher_internal:subscription_succeeded","channel":"{channel}"}}')
        if codes:
            socket.close(codes.pop())
        list(socket)

    with (
        serving(serve(handle, "127.0.0.1", 0)) as server,
        visiting([server.socket.getsockname()[1]], 1, clients="pusher", role="crowd") as crowd,
    ):
        crowd.do("gather")
        asyncio.run(keep_up("the visitor may retry", 2))
        [gone] = crowd.do("report")["absences"]
    assert [int(began - gone["lost"]) for began, _ in gone["attempts"]] == ([] if delay is None else [delay])


@with_generator
@pytest.mark.parametrize("system", crowds.SYSTEMS)
def test_a_small_crowd_returns_after_a_kill(system):
    need("haproxy", *([PEERS / "centrifugo", "redis-server"] if system == "centrifugo" else []))
    result = crowds.run_once(crowds.SYSTEMS[system], crowds.SCENARIOS["kill"], 30)
    assert 0 < result["displaced"] == result["returned"] == result["resumed"] < 30
    assert result["bystanders"] == result["missing"] == 0


@with_generator
def test_the_clients_of_a_server_that_should_be_healthy_are_counted():
    """The test names one victim, but kills another server too. Each server has a third of the clients."""
    need("haproxy")
    with failure_servers.riverbus(0, edges=3) as deployment, crowd_run.gathered(deployment, 30, "pusher") as run:
        victim, other = follower(deployment), deployment.servers[0]
        planted = list(deployment.proxy.ports_by_client().values()).count(other.pages)
        run.observe([victim], lambda: [kill(server.pid) for server in (victim, other)])
    result = run.figures()
    assert result["redis_bystanders"] == crowd_run.REDIS_SUBSCRIBERS / 3
    assert result["bystanders"] - result["redis_bystanders"] == pytest.approx(planted, abs=1)  # a backend may publish
