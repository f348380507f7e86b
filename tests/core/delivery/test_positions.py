"""A node checks the ID from which a browser resumes, even if the browser does not say that the server issued it."""

import pytest

from tests.core.pusher.browser import SUCCEEDED
from tests.core.pusher.test_rollbacks import everywhere, names_of, subscribe, take_over, twins


@everywhere
@pytest.mark.parametrize(("issued", "has_gap"), [(None, True), (False, False)])
def test_an_id_from_before_the_nodes_start_is_checked_unless_it_is_declared_a_time(issued, has_gap, is_edge):
    old, new = twins()
    old.say("a lost")
    pusher = take_over(old, new, is_edge)
    new.home.engine.clocks._started_at = new.home.now
    page = subscribe(new, pusher, "a", old.ids("a")["lost"], issued)
    assert names_of(page) == [SUCCEEDED, *["pusher:gap"] * has_gap]
