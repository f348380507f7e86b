"""The costs of an entry and of a message are measured apart, and the manual's model follows from them."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest

from benchmarks import depth, model
from benchmarks.harness import QUICK, BenchmarkError
from benchmarks.model import Costs, Fleet
from riverbus.limits import GATEWAYS_MAX, MEMBER_WORK
from tests.benchmarks.test_quick import missing

COSTS = Costs(10, 30, 300, 20, 10, 10_000, 50e6, entry=1000, message=10, token_entry=2000, token=40, copy=2)
ALONE = Fleet(COSTS, 1_000_000, audience=1)


@pytest.mark.variation
@pytest.mark.needs("cc")
def test_every_row_at_depth_is_measured():
    rows = depth.measure(QUICK)
    assert all(row.ours is not None for row in rows)
    assert any(row.error for row in rows) == bool(missing("nats-server"))


def test_the_fit_separates_the_two_costs():
    shallow, deep = (depth.Period(0, 8 + 1000 / size, 1 / size, 0) for size in (20, 800))
    assert depth.fit(shallow, deep) == pytest.approx((1000, 8))
    with pytest.raises(BenchmarkError, match="did not grow"):
        depth.fit(deep, deep)


def test_the_model_multiplies_the_costs():
    assert (ALONE.messages, ALONE.edges, ALONE.edge_bytes) == (100_000, 20, 11e9)
    assert (ALONE.edge_cores, ALONE.committing_cores, ALONE.applying_cores) == pytest.approx((4, 0.1, 1))
    assert ALONE.feeding_cores == pytest.approx((50_000 * COSTS.copy + 1000 * COSTS.frame) / 1e6)
    assert replace(ALONE, audience=math.inf).reach == 20
    assert replace(ALONE, seconds=1).edges == 52
    assert model.planned_rate(COSTS.token_entry, COSTS.token) == 10_000


def test_signed_in_users_cost_a_join_and_a_leave():
    anonymous = Fleet(COSTS, 15_000_000, math.inf)
    signed_in = replace(anonymous, is_signed_in=True)
    assert signed_in.presence_cores == pytest.approx(0.5 * MEMBER_WORK)
    assert model.clusters(anonymous) == 1 < model.clusters(signed_in)


def test_the_model_names_what_saturates_first():
    assert model.saturation(ALONE) == ("an upstream node's event loop", pytest.approx(450_000, abs=1))
    assert model.clusters(ALONE) == 3
    together = replace(ALONE, audience=math.inf)
    assert model.saturation(together) == (
        "an upstream node's links to edges",
        model.HOMES * GATEWAYS_MAX * model.PER_EDGE,
    )


def test_the_manual_has_the_model_of_the_recorded_costs():
    costs = Costs.recorded()
    assert model.render(costs) in model.PAGE.read_text(), "run `python -m benchmarks.model --write`"
    assert model.summary(costs) in model.SIZING.read_text(), "run `python -m benchmarks.model --write`"
