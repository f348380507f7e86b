"""A learner's lag counts from when it asked, and grows through failed checks and restarts."""

from contextlib import closing
from unittest.mock import Mock

from riverbus.messages import NotAccepted
from riverbus.runtime.disk.lag import LagCheck, LagWatch, read_lag_check


async def test_the_lag_is_the_age_of_the_last_read_index_that_passed(tmp_path):
    now = 100
    engine = Mock(time=lambda: now, wall_ms=lambda: now * 1000, members=Mock(node=4, learners={4}))
    engine.shards = [Mock(replica=Mock(applied_index=7))]
    with closing(LagWatch(engine, tmp_path)) as watch:
        assert watch.lag_s is None
        for outcome, lag_s in ((None, 2), (NotAccepted("no leader"), 4)):
            watch.poll()
            now += 2
            watch.poll()
            engine.await_strict_read_index.call_args.args[1](outcome)
            assert watch.lag_s == lag_s
    assert read_lag_check(tmp_path) == LagCheck(100_000, 2000, (7,))
    now = 160
    restarted = LagWatch(engine, tmp_path)
    assert restarted.lag_s == 60
    engine.members.learners = set()
    restarted.poll()
    assert restarted.lag_s is None
    assert engine.await_strict_read_index.call_count == 2
