"""A row's verdict, ratio and steal, without any server."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from benchmarks import harness, latency
from benchmarks.harness import FULL, QUICK, BenchmarkError, Row, interleave
from benchmarks.load import Times
from benchmarks.peers import NATS_SYNCED


def a_row(**fields: Any) -> Row:
    return Row("fanout", "to 10", "deliveries/s", "redis", **fields)


@pytest.mark.parametrize(("ours", "verdict"), [(50.0, "below floor"), (90.0, "floor"), (120.0, "aim"), (121.0, "aim")])
def test_a_ratio_is_judged_by_floor_and_aim(ours: float, verdict: str) -> None:
    row = a_row(floor=0.8, aim=1.2).take([ours], [100.0])
    assert row.verdict == verdict


@pytest.mark.parametrize(("ours", "verdict"), [(30.0, "below floor"), (25.0, "floor"), (4.0, "aim")])
def test_a_bound_of_less_is_better_is_judged_by_our_figure(ours: float, verdict: str) -> None:
    row = a_row(judged="ours", is_more_better=False, floor=25, aim=5).take([ours], [1.0])
    assert row.verdict == verdict


def test_a_ratio_is_that_of_the_medians_and_turned_when_less_is_better() -> None:
    assert a_row().take([2.0, 30.0, 4.0], [1.0, 10.0, 1.0]).ratio == 4.0
    assert a_row(is_more_better=False).take([2.0], [8.0]).ratio == 4.0


def test_a_system_that_fails_is_not_asked_again_and_the_others_are_still_measured() -> None:
    asked = []

    def peer(name: str) -> dict[str, float]:
        asked.append(name)
        if name == "redis":
            raise BenchmarkError("it is not on this machine")
        return {"rate": 10.0}

    pairs = interleave(lambda: {"rate": 5.0}, peer, ("redis", "valkey"), replace(QUICK, pairs=3))
    assert asked == ["redis", "valkey", "valkey", "valkey"]
    row = pairs.fill(a_row(floor=1), "rate")
    assert row.samples_ours == [5.0, 5.0, 5.0]
    assert (row.verdict, row.error) == ("error", "it is not on this machine")
    other = pairs.fill(Row("fanout", "to 10", "deliveries/s", "valkey"), "rate")
    assert (other.ratio, other.error) == (0.5, "")


def test_a_row_can_be_compared_with_another_figure_of_its_peer() -> None:
    pairs = interleave(lambda: {"forwarded": 5.0}, lambda _: {"leader": 10.0}, ("redis",), QUICK)
    assert pairs.fill(a_row(), "forwarded", "leader").ratio == 0.5


def test_an_unforeseen_error_spoils_only_its_own_samples():
    row = interleave(lambda: {"rate": 5.0}, lambda _: {"rate": 1 / 0}, ("redis",), QUICK).fill(a_row(), "rate")
    assert (row.ours, row.error) == (5.0, "ZeroDivisionError: division by zero")


@pytest.mark.parametrize(
    ("steals", "peer", "ours", "void"),
    [
        ([1, 2, 3, 5], [1, 3], [2, 5], 0),
        ([20, 1, 9, 6, 2], [1, 6], [9, 2], 1),
        ([10, 30, 20, 40, 50], [10, 40], [20, 50], 1),  # a machine that is never quiet
    ],
)
def test_a_sample_with_much_steal_is_taken_again(
    monkeypatch: pytest.MonkeyPatch, steals: list[float], peer: list[float], ours: list[float], void: int
) -> None:
    """The figure of each sample is its steal."""
    figures, told = iter(steals), iter(steals)
    monkeypatch.setattr(harness, "steal_since", lambda _: next(told))

    def measure(name: str = "") -> dict[str, float]:
        return {"rate": next(figures)}

    row = interleave(measure, measure, ("redis",), replace(QUICK, pairs=2, steal_max=5)).fill(a_row(), "rate")
    assert (row.samples_peer, row.samples_ours, row.void_samples) == (peer, ours, void)
    assert (row.steal_peer, row.steal_ours) == (max(peer), max(ours))
    assert next(figures, None) is None


def test_steal_counts_only_for_the_side_and_the_load_that_suffered_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """One peer loses 10 % at one of two rates. Averaged over its whole sample, that would be below the limit."""
    stolen = total = 0

    def generate(_: object, *, rate: int, protocol: str, **__: object) -> SimpleNamespace:
        nonlocal stolen, total
        stolen, total = stolen + (10 if (protocol, rate) == (NATS_SYNCED, 10_000) else 0), total + 100
        return SimpleNamespace(deliver_times=Times(*[1] * len(Times.__annotations__)), undelivered=0)

    def cluster(name: str = "ours") -> nullcontext[SimpleNamespace]:
        return nullcontext(SimpleNamespace(protocol=name, leader=0, others=[]))

    monkeypatch.setattr(harness, "processor_time", lambda: (stolen, total))
    for name, replacement in {"generate": generate, "nats_cluster": cluster, "riverbus_cluster": cluster}.items():
        monkeypatch.setattr(latency, name, replacement)
    monkeypatch.setattr(latency, "push_consumer", lambda _: None)
    rows = latency.measure(FULL)
    assert {row.steal_ours for row in rows} == {0}
    disturbed = [(row.key, row.peer_name, row.steal_peer) for row in rows if row.steal_peer]
    assert disturbed == [("10000 p50", NATS_SYNCED, 10), ("10000 p99", NATS_SYNCED, 10)]


def test_a_port_is_not_handed_out_again_before_its_server_has_started() -> None:
    ports = [first + offset for first in (harness.free_ports(4) for _ in range(50)) for offset in range(4)]
    assert len(set(ports)) == len(ports)
