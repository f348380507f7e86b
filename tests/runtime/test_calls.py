"""How much Python a message passes through. Each call costs every message, and each file is one more to know.

call_counts.py has the loads, and call_budgets.json their budgets. A failure lists the calls of one round.
"""

from __future__ import annotations

import json
from collections import Counter

import pytest

from tests.runtime.call_counts import BUDGETS, COUNTS

ABOVE_MAX, BELOW_MAX = 0.03, 0.1  # of a budget; versions of Python and of libraries differ a little
RENEW = "`python -m tests.runtime.call_counts` renews the budgets"


@pytest.mark.virtual_time
@pytest.mark.parametrize("name", COUNTS)
async def test_a_load_stays_close_to_its_budget(name: str) -> None:
    budget = json.loads(BUDGETS.read_text())[name]
    count, calls = await COUNTS[name]()
    listed = "\n".join(f"{times:6} {module} {function}" for (module, function), times in Counter(calls).most_common())
    assert count <= budget * (1 + ABOVE_MAX), f"If that is worth its cost, {RENEW}. One round calls:\n{listed}"
    assert count >= budget * (1 - BELOW_MAX), f"Keep this gain: {RENEW}."
