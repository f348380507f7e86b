"""The simulator's clients and checkers report no bug where the product has none."""

from random import Random
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from riverbus import limits
from riverbus.commands import Evict, MemoryShare, Transaction
from riverbus.core.consensus import route
from riverbus.core.consensus.members import Electorate
from riverbus.core.model.presence import MemberChange
from riverbus.messages import ErrorReply, MessageId, NotAccepted
from riverbus.sim.backups import Saved, inherited, save
from riverbus.sim.checkers import TWIN, Event
from riverbus.sim.eviction_checker import EvictionChecker
from riverbus.sim.network import ways_between
from riverbus.sim.presence_checkers import ROOM, PresenceChecker
from riverbus.sim.scripts import Paced, lasting
from riverbus.sim.slow_world import is_split
from riverbus.sim.swarm import Weather, Window
from riverbus.sim.wait_checker import WaitChecker
from riverbus.sim.workload import DurableSubscriber, Publisher
from riverbus.sim.world import Options, World
from tests.sim.mutant_search import PLAIN
from tests.sim.stories import Stage


def lone_node(**changes):
    """Returns a world of one running node, without clients or faults."""
    world = World(Options(1, changes=PLAIN | {"nodes": 1} | changes))
    world.begin()
    return world


@pytest.mark.parametrize(("is_partitioned", "broken"), [(False, []), (True, ["C15"])])
def test_a_founding_is_late_only_if_it_also_stalls_without_message_loss(is_partitioned, broken):
    weather = Weather(loss=1.0)
    world = World(Options(1, changes=PLAIN | {"weather": weather}))
    if is_partitioned:
        world.network.cut(ways_between([1, 2], [3]) + ways_between([1], [2]))
    world.begin()
    assert [violation.rule for violation in world.violations] == broken
    assert world.network.weather == weather


@pytest.mark.parametrize(("is_stopped", "repeats"), [(False, 1), (True, 0)])
def test_a_publisher_repeats_on_a_new_connection_unless_it_was_stopped(is_stopped, repeats):
    """A message that came after the final reads would seem lost (C1)."""
    world = lone_node(retries=True)
    publisher = Publisher(world, "p0", ["news"], rate=1.0)
    publisher.connect()
    publisher.urge(world.clock.now)
    publisher.leave()
    if is_stopped:
        publisher.stop()
    publisher.connect()
    assert world.tally.published == 1 + repeats


@pytest.mark.parametrize(("beyond_ms", "sessions"), [(-1, 1), (1, 2)])
def test_a_durable_subscriber_begins_a_new_session_once_its_name_has_expired(beyond_ms, sessions):
    """The time of one or two nodes can leap that far. What the subscriber then misses is not lost (C7)."""
    world = lone_node()
    subscriber = DurableSubscriber(world, "d0", "news", has_pattern=False, twin=None)
    names = set()
    for time_ms in (0, limits.DURABLE_KEEP_MS_DEFAULT + beyond_ms):
        world.observer.time_ms[0] = time_ms
        subscriber.on_reply([b"subscribe", b"news", 1])
        names.add(subscriber.session())
    assert len(names) == sessions


def test_a_durable_subscriber_is_unconfirmed_until_it_has_subscribed_again():
    """Otherwise C21 would count the messages of its previous connection as repeats."""
    subscriber = DurableSubscriber(lone_node(), "d0", "news", has_pattern=False, twin=None)
    subscriber.on_reply([b"subscribe", b"news", 1])
    assert subscriber.is_confirmed
    subscriber.on_closed()
    assert not subscriber.is_confirmed


def test_a_restored_history_has_what_a_twin_got_during_the_backup():
    """The backup may have the offset after it, so the message need not come again (C22)."""
    before = Event(1, 1, f"known{TWIN}0.1", "deliver", "news", "one")
    of_twin = Event(3, 3, f"known{TWIN}1.1", "deliver", "news", "two")
    of_new_name = Event(3, 3, f"new{TWIN}0.1", "deliver", "news", "two")
    assert inherited([before, of_twin, of_new_name], Saved(b"", begun=2)) == [before, of_twin]


@pytest.mark.parametrize(("members", "may_lack_entries"), [(0, False), (1, True)])
def test_a_restored_stream_may_lack_entries_only_if_a_group_has_acknowledged(members, may_lack_entries):
    """BUS.ACK took them out before the backup, though the restored world has no group (C1)."""
    world = lone_node(members=members, streams=1, window=Window(count=1))
    world.clock.run_for(2)
    backups = []
    save(world.nodes[0], backups.append)
    assert world.clock.run_for(10, lambda: bool(backups))
    report = SimpleNamespace(trace="", violations=[], answers_lost=0)
    with patch.object(World, "live", autospec=True, return_value=report) as live:
        world._restore(backups[0], Random(0))
    [restored] = live.call_args.args
    trimmed_until = restored.trimmed_until(world.streams[0], [MessageId(5, 0)])
    assert (trimmed_until is not None) == may_lack_entries


@pytest.mark.parametrize(("boots_ago", "broken"), [(0, ["E3"]), (1, [])])
def test_the_links_of_a_restarted_node_count_only_for_the_members_of_its_new_boot(boots_ago, broken):
    stage = Stage()
    stage.begin()
    node = stage.followers[0]
    checker = PresenceChecker(stage.world)
    checker.begin()
    boots = [node.boot]
    stage.play(f"crash {node.id}", f"start {node.id}", f"wait {limits.DEPARTED_S}")
    boots.insert(0, node.boot)
    browser = SimpleNamespace(name="page", user="ann", members={"ann"}, subscribed_at=(node.id, boots[boots_ago]))
    checker.browsers.append(browser)
    checker.on_changes([MemberChange(ROOM.encode(), b"ann", b"", has_come=False)])
    assert [violation.rule for violation in stage.world.noticed] == broken


@pytest.mark.parametrize(("failure", "is_well"), [(None, True), ("no space", False)])
def test_a_stall_excuses_a_wait_only_after_a_failed_flush(failure, is_well):
    stage = Stage()
    stage.begin()
    world = stage.world
    shard = world.nodes[0].engine.shards[0]
    shard.replica.is_stalled = True
    shard.keeper.last_failure = failure
    assert (world.calm._terms_if_well() is not None) == is_well


@pytest.mark.parametrize(("reason", "broken"), [(route._OVERTAKEN, []), ("there is no leader", ["P6"])])
def test_a_refused_write_that_others_have_passed_may_fail_early(reason, broken):
    """To send it again would put it behind later writes of its connection."""
    stage = Stage()
    stage.begin()
    WaitChecker(stage.world).on_reply(stage.leader, stage.world.clock.now, NotAccepted(reason))
    assert [violation.rule for violation in stage.world.noticed] == broken


@pytest.mark.parametrize(
    ("error", "slices"), [("OOM no memory script: 5f, on @user_script:1.", 0), ("OOM no memory", 2)]
)
def test_a_script_that_breaks_off_does_not_last(error, slices):
    """It would hold up a leader's draft, which it was to leave by a later command (P4)."""
    waits = []

    def run(script, caller):
        yield 0
        return ErrorReply(error)

    def after(seconds, wake):
        waits.append(seconds)
        wake()

    paced = Paced(SimpleNamespace(run=run), after, Random(0), share=0.0)
    list(paced.run(SimpleNamespace(text=lasting(0.1)), None))
    assert len(waits) == slices


def test_only_entries_with_writes_of_clients_use_up_the_time_for_filling_evicted_memory():
    """C34 waits for three entries, and the leader's bookkeeping may come before the writes that need the memory."""
    keys = {b"victim": SimpleNamespace(memory=100)}
    store = SimpleNamespace(memory_max=80_000, memory_bytes=0)
    machine = SimpleNamespace(applied_index=5, store=store, keyspace=SimpleNamespace(partitions=[keys]))
    checker = EvictionChecker(machine)

    def is_fault_after(seq, operation, evicted_keys=0):
        machine.applied_index += 1
        batch = SimpleNamespace(seq=seq, ops=[operation])
        applied = SimpleNamespace(results=[batch], evicted_keys=evicted_keys, size_bytes=10)
        return checker.fault_after(machine, applied) is not None

    keys.clear()
    assert not is_fault_after(0, Evict((b"victim",), 5), evicted_keys=1)
    assert not any(is_fault_after(0, MemoryShare(80_000)) for _ in range(5))
    assert [is_fault_after(seq, Transaction((), ())) for seq in (1, 2, 3)] == [False, False, True]


@pytest.mark.parametrize(
    ("size", "votes", "is_excused"),
    [
        (3, {2: 2, 3: 3}, True),
        (3, {2: 2}, False),
        (3, {2: 2, 3: 2}, False),
        (5, {2: 2, 3: 3, 4: 2}, False),
        (5, {2: 2, 3: 3, 4: 2, 5: 3}, True),
    ],
)
def test_a_term_of_a_failover_is_excused_only_if_no_candidate_could_win_it(size, votes, is_excused):
    """P7 limits the terms of a failover. Node 1 is the leader that was killed."""
    voters = tuple(range(1, size + 1))
    assert is_split(votes, voters[1:], Electorate((voters,))) == is_excused
