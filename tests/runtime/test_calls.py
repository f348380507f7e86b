"""How much Python a message passes through. Each call costs every message, and each file is one more to know.

call_counts.py has the loads, and call_budgets.json their budgets. A failure lists the calls of one round.
"""

from __future__ import annotations

import json
from collections import Counter

import pytest

from riverbus.core.model.levels import SERVED_MIN
from riverbus.core.state.operations import refusal_at
from riverbus.runtime import driver
from riverbus.runtime.peers import links
from tests.kit.plugin import variation
from tests.runtime.call_counts import BUDGETS, COUNTS

ABOVE_MAX, BELOW_MAX = 0.03, 0.1  # of a budget; versions of Python and of libraries differ a little
LEVEL_CHECKS_MAX = 1.2  # calls for a message: one of its own, and its share of those for batches
DRAFT_BUDGETS = {"GET behind SET": 19.6}  # logged sequences need level 15, so the level before runs these on a draft
RENEW = "`python -m tests.runtime.call_counts` renews the budgets"


@pytest.mark.virtual_time
@pytest.mark.parametrize("name", COUNTS)
async def test_a_load_stays_close_to_its_budget(name: str) -> None:
    budget = json.loads(BUDGETS.read_text())[name]
    count, calls = await COUNTS[name]()
    listed = "\n".join(f"{times:6} {module} {function}" for (module, function), times in Counter(calls).most_common())
    assert count <= budget * (1 + ABOVE_MAX), f"If that is worth its cost, {RENEW}. One round calls:\n{listed}"
    assert count >= budget * (1 - BELOW_MAX), f"Keep this gain: {RENEW}."


@pytest.mark.full
@pytest.mark.virtual_time
@pytest.mark.parametrize("name", [name if name == "rooms" else variation(name) for name in COUNTS])
async def test_a_load_costs_only_a_check_more_before_finalize(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    budget = (json.loads(BUDGETS.read_text()) | DRAFT_BUDGETS)[name]
    for founder in (driver, links):
        monkeypatch.setattr(founder, "LEVEL", SERVED_MIN)
    count, calls = await COUNTS[name]()
    only_reads = name in ("GET", "GET behind EXISTS")
    assert only_reads or (refusal_at.__module__, refusal_at.__name__) in calls, "the level is not the older one"
    assert count <= budget * (1 + ABOVE_MAX) + LEVEL_CHECKS_MAX, Counter(calls).most_common()
