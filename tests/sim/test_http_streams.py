"""Worlds with streams over HTTP reach what they are meant to reach: ends, offsets that are gone, and lost homes."""

from riverbus.sim.world import Options, World
from tests.sim.mutants import NO_DISK
from tests.sim.stream_mutants import AT_GATEWAYS
from tests.sim.test_world import run


def test_some_seeds_have_streams_unless_the_options_decide():
    def count(has_http_streams):
        return sum(
            World(Options(seed, has_http_streams=has_http_streams)).swarm.stream_readers > 0 for seed in range(20)
        )

    assert 0 == count(False) < count(None) < count(True) == 20


def test_readers_get_their_messages_and_ends_while_homes_die():
    faults = {"gateway_fault_kinds": ("kill_home", "reset_feed"), "gateway_fault_pace_s": 1.5}
    report = run(Options(1, chaos_s=10.0, changes=NO_DISK | AT_GATEWAYS | faults))
    assert not report.violations
    assert min(report.homes_lost, report.stream_ends, report.streams_gone) > 0
    assert report.stream_messages > 100
