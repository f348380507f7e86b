"""Which wall clock a leader begins with, when no node that it has heard knows the shard's time."""

from unittest.mock import Mock

from riverbus.core.consensus.clocks import Clocks
from riverbus.core.consensus.members import Members
from riverbus.core.loop.timers import Timers
from riverbus.core.model.clock_steps import NO_STEPS

NOW_MS = 1_700_000_000_000


def node(number, wall_ms, *shard_times_ms):
    timers, links = Timers(), Mock()
    timers.wall_ms = wall_ms
    store = Mock(clock=NO_STEPS, restore_gaps=Mock(is_due=False))
    shards = [Mock(replica=Mock(machine=Mock(time_ms=ms, store=store))) for ms in shard_times_ms]
    return Clocks(Mock(members=Members.founding(number, (1, 2, 3)), shards=len(shards)), shards, links, timers), links


def test_a_clock_that_is_behind_any_shard_is_not_used_for_an_idle_one():
    times = NOW_MS - 1000, NOW_MS - 100_000
    (leader, links), (peer, _) = node(1, NOW_MS - 60_000, *times), node(2, NOW_MS, *times)
    leader.ask(2)
    leader.on_answer(2, peer.answer(links.send.call_args.args[1].question))
    assert (leader.stamp(0), leader.stamp(1)) == (NOW_MS, NOW_MS)
