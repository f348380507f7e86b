"""Route: each publish is told once how it ended, and never wrongly."""

from __future__ import annotations

from unittest.mock import Mock, patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from riverbus.commands import Append, Command, Del, Publish, SetString, Transaction, XReadGroup
from riverbus.core.consensus.batch_numbers import RightsCheck, StaleRights
from riverbus.core.consensus.forwarded_writes import writes_in
from riverbus.core.consensus.route import Route
from riverbus.core.journal.journal import Journal
from riverbus.core.model.counters import Counters
from riverbus.core.model.request_budget import RequestBudget
from riverbus.core.model.rules import MEMORY, QUORUM, Rules
from riverbus.core.ports.writes import Write
from riverbus.core.state.entries import IN_MEMORY, DamagedEntry, encode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.limits import KIB, MESSAGE_BYTES_MAX, MIB
from riverbus.messages import (
    ID_MIN,
    BusError,
    DiskFull,
    Kind,
    MessageId,
    NotAccepted,
    OutcomeUnknown,
    Overloaded,
    RunIds,
    Status,
)

ORIGIN = 77
LEADER = (1, 6)
NEXT_LEADER = (2, 7)


class Waiter:
    """The client of one write."""

    def __init__(self) -> None:
        self.outcomes: list[object] = []  # ids, replies, errors
        self.is_closed = False
        self.rights_changed_at = -1.0
        self.id = self.published = self.published_bytes = 0

    def done(self, write: Write) -> None:
        if write.is_final:
            for command, result in zip(write.commands, write.results, strict=True):
                if type(command) is Publish and type(result) is bytes:
                    self.outcomes.append(MessageId(*map(int, result.split(b"-"))))
                else:
                    self.outcomes.append(result.first if type(result) is RunIds else result)
        else:
            self.outcomes += [("held", each.value) for each in write.results]


class Log:
    """Applies what a leader would have committed, and tells the route, as the engine does."""

    def __init__(self, route: Route) -> None:
        self.route = route
        self.machine = StateMachine(Rules(), 5)

    def apply(self, *batches: bytes, term: int = LEADER[1]) -> int:
        index = self.machine.applied_index + 1
        applied = self.machine.apply(index, encode_entry(1000 + index, list(batches)))
        for result in applied.results:
            self.route.on_applied(result)
        self.route.on_entry(index, term)
        self.route.invariants()
        return index


def new_route(pending_bytes_max: int = MIB) -> Route:
    audience = Mock(receivers=lambda *_: 3, receivers_of=lambda runs: [3] * len(runs))
    machine = StateMachine(Rules())
    rights = RightsCheck(Mock(), lambda: 5, Mock())
    with patch.multiple("riverbus.limits", NODE_INFLIGHT_BYTES_MAX=pending_bytes_max, UNDER_WAY_BYTES_MIN=256 * KIB):
        return Route(ORIGIN, 1, Counters(), Journal(), rights, RequestBudget(), Mock(machine=machine), audience)


def submit(route: Route, channel: bytes = b"c", payloads: tuple[bytes, ...] = (b"x",), now: float = 0.0) -> Waiter:
    return submit_write(route, Publish(channel, Kind.PUBLISH, list(payloads), "id"), now)


def tick(route: Route, now: float, fault: BusError | None = None) -> None:
    """Writes wait for a second."""
    route.on_tick(now, now - 1.0, fault)


def take(route: Route, target: tuple[int, int] = LEADER) -> tuple[int, bytes]:
    batch = route.next_batch(target)
    assert batch is not None
    return batch


def test_publishes_of_one_channel_share_a_run_and_get_consecutive_ids() -> None:
    route = new_route()
    waiters = [submit(route, payloads=(b"a", b"b")), submit(route), submit(route, channel=b"d"), submit(route)]
    _, batch = take(route)
    assert route.next_batch(LEADER) is None
    Log(route).apply(batch)
    ids = [waiter.outcomes for waiter in waiters]
    assert ids == [[MessageId(1006, 0)], [MessageId(1006, 2)], [MessageId(1006, 0)], [MessageId(1006, 3)]]


def test_what_is_lost_with_its_leader_goes_to_the_next_one_first_and_in_order() -> None:
    """Whether it was put into the old leader's log, was refused, or never came there."""
    route, log = new_route(), Log(new_route())
    log.route = route
    named, refused, unheard = [(submit(route, payloads=(payload,)), take(route)[0]) for payload in (b"1", b"2", b"3")]
    waiting = submit(route, payloads=(b"4",))
    route.on_proposed(named[1], 9)
    route.on_rejected(refused[1], "CLUSTERDOWN", "leads no more")
    log.apply()
    assert route.next_batch(NEXT_LEADER) is None, "one of them may still be in the log"
    log.apply(term=NEXT_LEADER[1])
    route.on_rejected(unheard[1], "CLUSTERDOWN", "leads no more")  # its answer was late
    log.apply(take(route, NEXT_LEADER)[1], term=NEXT_LEADER[1])
    waiters = [named[0], refused[0], unheard[0], waiting]
    assert [waiter.outcomes for waiter in waiters] == [[MessageId(1008, seq)] for seq in range(4)]


def test_what_is_lost_twice_stays_before_what_was_lost_behind_it() -> None:
    route, log = new_route(), Log(new_route())
    log.route = route
    waiters = [submit(route, payloads=(b"x" * 40_000,)) for _ in range(4)]
    while route.next_batch(LEADER) is not None:
        pass
    log.apply(term=7)
    take(route, (2, 7))  # a part of them
    log.apply(term=8)
    while (batch := route.next_batch((3, 8))) is not None:
        log.apply(batch[1], term=8)
    ids = [outcome for waiter in waiters for outcome in waiter.outcomes]
    assert len(ids) == 4
    assert ids == sorted(ids, key=str)


def test_what_a_snapshot_hides_is_unknown_whether_named_before_or_after() -> None:
    route = new_route()
    named_before = submit(route)
    first, _ = take(route)
    route.on_proposed(first, 10)
    named_after = submit(route)
    second, _ = take(route)
    unnamed = submit(route)
    take(route)
    route.on_snapshot(20)
    route.on_proposed(second, 15)
    assert unnamed.outcomes == []
    route.on_entry(21, NEXT_LEADER[1])
    assert [type(outcome) for outcome in unnamed.outcomes] == [OutcomeUnknown]
    assert [type(outcome) for outcome in named_before.outcomes] == [OutcomeUnknown]
    assert [type(outcome) for outcome in named_after.outcomes] == [OutcomeUnknown]


def test_out_of_time_in_the_queue_is_not_accepted_and_after_it_unknown() -> None:
    route = new_route()
    flying = submit(route)
    take(route)
    waiting = submit(route)
    tick(route, 0.5)
    assert flying.outcomes == waiting.outcomes == []
    tick(route, 1.0)
    assert [type(outcome) for outcome in flying.outcomes] == [OutcomeUnknown]
    assert [type(outcome) for outcome in waiting.outcomes] == [NotAccepted]
    assert route.pending_bytes == 0


def test_an_abandoned_publish_is_dropped_before_it_is_proposed() -> None:
    route = new_route()
    gone, stays = submit(route, payloads=(b"gone",)), submit(route, payloads=(b"stays",))
    gone.is_closed = True
    _, batch = take(route)
    assert b"gone" not in batch
    Log(route).apply(batch)
    assert [type(outcome) for outcome in gone.outcomes] == [NotAccepted]
    assert stays.outcomes == [MessageId(1006, 0)]


def test_nothing_but_abandoned_publishes_makes_no_batch() -> None:
    route = new_route()
    submit(route).is_closed = True
    assert route.next_batch(LEADER) is None
    route.invariants()


@pytest.mark.parametrize("payload", [b"", b"x" * 1000])
def test_batches_are_bounded_by_bytes_whatever_the_payloads_size(payload: bytes) -> None:
    route = new_route(pending_bytes_max=2 * MIB)
    waiters = [submit(route, payloads=(payload,) * 1000) for _ in range(100)]
    log, batches = Log(route), 0
    while (batch := route.next_batch(LEADER)) is not None:
        assert len(batch[1]) < 2 * 1024 * 1024
        log.apply(batch[1])
        batches += 1
    assert batches > 1
    assert all(len(waiter.outcomes) == 1 for waiter in waiters)


@given(st.lists(st.sampled_from(["submit", "take", "apply", "lose", "reject", "expire", "abandon"]), max_size=60))
def test_each_waiter_is_told_exactly_once_whatever_happens(actions: list[str]) -> None:
    route = new_route()
    log = Log(route)
    waiters: list[Waiter] = []
    taken: list[tuple[int, bytes]] = []
    now, term = 0.0, 6
    for action in actions:
        if action == "submit":
            waiters.append(submit(route, now=now))
        elif action == "take" and (batch := route.next_batch((1, term))) is not None:
            taken.append(batch)
        elif action == "apply" and taken:
            seq, batch_bytes = taken.pop(0)
            route.on_proposed(seq, log.machine.applied_index + 1)
            log.apply(batch_bytes, term=term)
        elif action == "lose" and taken:
            seq, _ = taken.pop(0)
            route.on_proposed(seq, log.machine.applied_index + 1)
            term += 1
            log.apply(term=term)
            taken.clear()
        elif action == "reject" and taken:
            route.on_rejected(taken.pop(0)[0], "BUSY", "no")
        elif action == "expire":
            now += 0.6
            tick(route, now)
        elif action == "abandon" and waiters:
            waiters[-1].is_closed = True
        route.invariants()
    route.next_batch((1, term))
    tick(route, now + 10)
    assert [len(waiter.outcomes) for waiter in waiters] == [1] * len(waiters)
    assert route.pending_bytes == 0


def test_what_was_returned_runs_out_of_time_as_not_accepted() -> None:
    route = new_route()
    waiter = submit(route)
    seq, _ = take(route)
    route.on_rejected(seq, "CLUSTERDOWN", "leads no more")
    tick(route, 1.0)
    assert [type(outcome) for outcome in waiter.outcomes] == [NotAccepted]


def test_a_refused_batch_fails_only_the_writes_that_have_waited_long_enough() -> None:
    route = new_route()
    log, old, young = Log(route), submit(route), submit(route, now=0.5)
    seq, _ = take(route)
    route.on_rejected(seq, "CLUSTERDOWN", "leads no more")
    tick(route, 1.0)
    assert ([type(outcome) for outcome in old.outcomes], young.outcomes) == ([NotAccepted], [])
    log.apply(term=NEXT_LEADER[1])
    log.apply(take(route, NEXT_LEADER)[1], term=NEXT_LEADER[1])
    assert (len(old.outcomes), [type(outcome) for outcome in young.outcomes]) == (1, [MessageId])
    assert route.unknown_outcomes == 0


def submit_write(route: Route, command: Command, now: float = 0.0, ack: str = QUORUM) -> Waiter:
    waiter = Waiter()
    route.submit(Write([command], waiter.done, waiter, ack=ack), now)
    return waiter


def test_writes_and_publishes_travel_together_in_their_order() -> None:
    route = new_route()
    waiters = [
        submit_write(route, SetString(b"k", b"1")),
        submit(route),
        submit(route),
        submit_write(route, SetString(b"k", b"2", get=True)),
        submit(route),
        submit_write(route, Transaction((), (Publish(b"c", Kind.PUBLISH, [b"x"]), SetString(b"k", b"3", get=True)))),
    ]
    _, batch = take(route)
    Log(route).apply(batch)
    outcomes = [outcome for waiter in waiters for outcome in waiter.outcomes]
    assert outcomes == [Status("OK"), MessageId(1006, 0), MessageId(1006, 1), b"1", MessageId(1006, 2), [3, b"2"]]
    assert route.pending_bytes == 0


def test_a_write_is_told_of_what_publishes_are_told_of() -> None:
    route = new_route()
    abandoned, late = submit_write(route, SetString(b"k", b"1")), submit_write(route, SetString(b"k", b"2"), 2.0)
    abandoned.is_closed = True
    seq, _ = take(route)
    assert isinstance(abandoned.outcomes[0], NotAccepted)
    route.on_rejected(seq, NotAccepted.code, "leads no more")
    route.on_entry(6, NEXT_LEADER[1])
    route.invariants()
    _, batch = take(route, NEXT_LEADER)
    tick(route, 3.0)
    assert isinstance(late.outcomes[0], OutcomeUnknown)
    Log(route).apply(batch)
    assert len(late.outcomes) == 1
    queued = submit_write(route, SetString(b"k", b"3"), 4.0)
    tick(route, 5.0)
    assert isinstance(queued.outcomes[0], NotAccepted)
    assert route.pending_bytes == 0


def test_a_write_that_no_replica_could_read_is_refused_here() -> None:
    route = new_route()
    waiter = submit_write(route, SetString(b"k", b"v", command="x" * 100))
    assert route.next_batch(LEADER) is None
    assert str(waiter.outcomes[0]).startswith("ERR the command cannot be replicated: ")
    assert not route.is_waiting


def test_a_batch_of_a_peer_is_read_before_it_is_proposed() -> None:
    route = new_route()
    submit_write(route, SetString(b"k", b"1"))
    _, batch = take(route)
    assert writes_in(batch) == 1
    with pytest.raises(DamagedEntry):
        writes_in(batch[:-1])
    at = batch.index(b"\x03")  # the opcode of a write, then its code
    newer = batch[: at + 1] + b"\xff" + batch[at + 2 :]
    assert "older version" in str(writes_in(newer))


def submit_early(route: Route) -> Waiter:
    return submit_write(route, Publish(b"c", Kind.PUBLISH, [b"x"], "id"), ack=MEMORY)


def test_what_a_majority_has_in_memory_is_told_once_and_how_it_ended_after_that() -> None:
    route = new_route()
    log = Log(route)
    early, plain = submit_early(route), submit(route)
    seq, batch = take(route)
    route.on_held(LEADER[1], 6)
    assert early.outcomes == []  # the leader has not said where it is
    route.on_proposed(seq, 6)
    for _ in range(2):
        route.on_held(LEADER[1], 6)
    assert early.outcomes == [("held", 3)]
    assert plain.outcomes == []
    log.apply(batch)
    assert early.outcomes[1:] == [MessageId(1006, 0)]
    assert plain.outcomes == [MessageId(1006, 1)]


def test_only_what_the_leader_of_that_term_has_up_to_there_is_told() -> None:
    route = new_route()
    first = submit_early(route)
    route.on_proposed(take(route)[0], 6)
    second = submit_early(route)
    route.on_proposed(take(route)[0], 8)
    route.on_held(LEADER[1] + 1, 9)
    assert first.outcomes == []
    route.on_held(LEADER[1], 7)
    assert first.outcomes == [("held", 3)]
    assert second.outcomes == []


@pytest.mark.parametrize("has_left", [False, True])
def test_an_early_answer_whose_entry_was_lost_is_kept_with_the_next_leader(has_left) -> None:
    route = new_route()
    log = Log(route)
    early = submit_early(route)
    route.on_proposed(take(route)[0], 6)
    route.on_held(LEADER[1], 6)
    early.is_closed = has_left
    log.apply(term=NEXT_LEADER[1])  # another leader's entry stands there
    seq, batch = take(route, NEXT_LEADER)
    route.on_proposed(seq, 7)
    route.on_held(NEXT_LEADER[1], 7)
    log.apply(batch, term=NEXT_LEADER[1])
    assert early.outcomes == [("held", 3), MessageId(1007, 0)]
    assert route.pending_bytes == 0


def test_what_a_full_route_has_no_room_for_is_refused_until_something_was_committed() -> None:
    route = new_route(pending_bytes_max=1000)
    first = submit(route, payloads=(b"x" * 1000,))
    refused = submit(route), submit_write(route, SetString(b"k", b"1"))
    assert [type(outcome) for waiter in refused for outcome in waiter.outcomes] == [Overloaded, Overloaded]
    _, batch = take(route)
    assert [type(outcome) for outcome in submit(route).outcomes] == [Overloaded]
    Log(route).apply(batch)
    assert first.outcomes == [MessageId(1006, 0)]
    assert submit(route).outcomes == submit_write(route, SetString(b"k", b"1")).outcomes == []
    route.invariants()


def test_what_expires_in_the_queue_says_why_it_stood_there() -> None:
    route = new_route()
    waiters = [submit(route), submit(route, now=1.0)]
    fault = NotAccepted("electing a leader: retry in 1 s")
    tick(route, 1.0, fault)
    tick(route, 2.0)
    assert waiters[0].outcomes == [fault]
    assert "did not get to it in time" in str(waiters[1].outcomes[0])


def test_no_more_is_sent_than_can_be_committed_in_time() -> None:
    """What stands in the queue when its time is over is surely not accepted; what was sent may be."""
    route = new_route(pending_bytes_max=16 * MIB)
    waiters = [submit(route, payloads=(b"x" * 1000,) * 100) for _ in range(20)]
    sent = 0
    while route.next_batch(LEADER) is not None:
        sent += 1
    assert sent < 4
    tick(route, 1.0)
    outcomes = [type(waiter.outcomes[0]) for waiter in waiters]
    assert outcomes.count(OutcomeUnknown) < 10
    assert outcomes.count(NotAccepted) > 10


def test_heavy_commands_share_no_batch_with_many_others() -> None:
    """A consumer's own pending entries, asked for again and again: it was 5 s in one turn."""
    route = new_route(4 * MIB)
    log = Log(route)
    waiters = [submit_write(route, XReadGroup(b"g", b"c", (b"s",), (ID_MIN,))) for _ in range(100)]
    while route.is_waiting:
        before = sum(bool(each.outcomes) for each in waiters)
        log.apply(route.next_batch(LEADER)[1])
        assert sum(bool(each.outcomes) for each in waiters) - before < 20
    assert all(len(each.outcomes) == 1 for each in waiters)


def test_a_write_that_no_frame_between_nodes_carries_is_refused(monkeypatch) -> None:
    monkeypatch.setattr("riverbus.limits.OPERATION_BYTES_MAX", 16 * MIB)
    route = new_route()
    waiter = submit_write(route, Transaction((), (SetString(b"k", bytes(MESSAGE_BYTES_MAX)),) * 3))
    assert route.next_batch(LEADER) is None
    assert "cannot be replicated" in str(waiter.outcomes)
    assert not route.is_waiting


@pytest.mark.parametrize("invalid", [SetString(b"k" * 20_000, b"1"), Append(b"k", b"needs a higher level")])
def test_an_invalid_command_fails_alone_and_the_others_keep_their_order(invalid: Command) -> None:
    route, waiter = new_route(), Waiter()
    route.submit(Write([SetString(b"k", b"1"), invalid, SetString(b"k", b"2", get=True)], waiter.done, waiter), 1.0)
    behind = submit_write(route, SetString(b"k", b"3", get=True))
    Log(route).apply(take(route)[1])
    assert isinstance(waiter.outcomes.pop(1), BusError)
    assert (waiter.outcomes, behind.outcomes, route.pending_bytes) == ([Status("OK"), b"1"], [b"2"], 0)


def test_a_full_leader_takes_the_commands_of_a_pipeline_that_free_space() -> None:
    route, waiter = new_route(), Waiter()
    route.submit(Write([SetString(b"k", b"1"), Del((b"k",))], waiter.done, waiter), 1.0)
    for _ in ("both", "the first alone"):
        route.on_rejected(take(route)[0], DiskFull.code, "full")
    Log(route).apply(take(route)[1])
    assert (list(map(type, waiter.outcomes)), route.pending_bytes) == ([DiskFull, int], 0)


@pytest.mark.parametrize("fate", ["committed", "lost with its leader", "never heard of"])
def test_a_write_with_a_grace_period_outlasts_the_others_of_its_batch(fate):
    route, patient = new_route(), Waiter()
    log, before = Log(route), submit(route)
    route.submit(Write([Del((b"k",))], patient.done, patient, grace_s=5), 0.0)
    behind = submit(route)
    _, batch = take(route)
    tick(route, 1.0)
    route.invariants()
    assert patient.outcomes == []
    if fate == "committed":
        log.apply(batch)
    elif fate == "lost with its leader":
        log.apply(term=NEXT_LEADER[1])
        log.apply(take(route, NEXT_LEADER)[1], term=NEXT_LEADER[1])
        assert log.machine.store.messages == 0
    tick(route, 6.0)
    [outcome] = patient.outcomes
    assert isinstance(outcome, OutcomeUnknown) if fate == "never heard of" else outcome == 0
    assert [*map(type, before.outcomes + behind.outcomes)] == [OutcomeUnknown] * 2
    assert route.pending_bytes == 0


def test_after_a_lost_link_the_same_leader_gets_the_same_batches_before_newer_ones():
    route = new_route()
    sent = [(submit(route), take(route))[1] for _ in range(3)]
    Log(route).apply(sent[0][1])
    submit(route)
    route.send_again()
    assert [take(route), take(route)] == sent[1:]
    assert [route.is_first(seq) for seq, _ in sent[1:]] == [True, False]
    assert take(route)[0] == sent[2][0] + 1


@pytest.mark.parametrize("is_leader", [False, True])
def test_the_batches_behind_a_late_one_go_to_another_leading_node_once_more(is_leader):
    route = new_route()
    route._replica.node = LEADER[0] if is_leader else 9
    sent = [(submit(route, now=now), take(route))[1] for now in (0.0, 0.25, 0.5)]
    tick(route, 1.0)
    assert list(iter(lambda: route.next_batch(LEADER), None)) == ([] if is_leader else sent[1:])
    assert route.is_first(sent[1][0])
    tick(route, 1.25)
    assert route.next_batch(LEADER) is None


@pytest.mark.parametrize("is_leader", [False, True])
def test_a_late_refusal_by_an_earlier_leader_does_not_make_a_leader_propose_its_own_batch_twice(is_leader):
    route = new_route()
    route._replica.node = LEADER[0] if is_leader else 9
    submit(route)
    sent = take(route)
    route.on_rejected(sent[0] + 100, StaleRights.code, "users have changed")
    assert route.next_batch(LEADER) == (None if is_leader else sent)


def test_a_leader_that_would_not_recognise_a_batch_does_not_get_it_again():
    route = new_route()
    submit(route)
    take(route)
    route.send_again()
    assert route.next_batch(NEXT_LEADER) is None
    assert not route.is_waiting


def test_a_lost_write_that_a_later_one_has_overtaken_fails_and_is_not_sent_again():
    log = Log(route := new_route())
    lost, overtaking, behind = [(submit(route), take(route)[1]) for _ in range(3)]
    log.apply(overtaking[1])
    log.apply(term=NEXT_LEADER[1])
    log.apply(take(route, NEXT_LEADER)[1], term=NEXT_LEADER[1])
    assert [type(outcome) for outcome in lost[0].outcomes] == [NotAccepted]
    assert (overtaking[0].outcomes, behind[0].outcomes) == ([MessageId(1006, 0)], [MessageId(1008, 0)])


def test_what_a_snapshot_may_hide_is_unknown_as_soon_as_a_later_batch_is_applied():
    log = Log(route := new_route())
    hidden, applied, behind = [(submit(route), take(route)[1]) for _ in range(3)]
    route.on_snapshot(5)
    log.apply(applied[1])
    assert [type(outcome) for outcome in hidden[0].outcomes] == [OutcomeUnknown]
    assert (applied[0].outcomes, behind[0].outcomes) == ([MessageId(1006, 0)], [])


@pytest.mark.parametrize("size", [1, 512 * KIB], ids=["small", "fills the window"])
def test_what_a_snapshot_may_hide_is_unknown_at_once_though_no_client_writes(size):
    log = Log(route := new_route())
    hidden = submit(route, payloads=(bytes(size),))
    take(route)
    route.on_snapshot(5)
    route.on_tick(0.1, -1.0, None)
    log.apply(take(route)[1])
    assert [type(outcome) for outcome in hidden.outcomes] == [OutcomeUnknown]
    route.on_tick(0.2, -1.0, None)
    assert (route.is_waiting, route.pending_bytes) == (False, 0)


def test_a_node_that_leads_again_receives_nothing_while_a_batch_of_its_earlier_term_has_no_outcome():
    route = new_route()
    submit(route)
    take(route)
    submit(route)
    assert route.next_batch((LEADER[0], LEADER[1] + 2)) is None


def test_a_rejection_by_a_deposed_leader_does_not_let_a_batch_be_sent_again_in_the_same_term():
    route = new_route()
    submit(route)
    route.on_rejected(take(route)[0], NotAccepted.code, "this node no longer leads the shard")
    assert route.next_batch(LEADER) is None


def test_only_the_oldest_batch_in_flight_is_flagged_as_first():
    route = new_route()
    seqs = [(submit(route), take(route)[0])[1] for _ in range(2)]
    assert [route.is_first(seq) for seq in seqs] == [True, False]


@pytest.mark.parametrize("is_named_first", [False, True])
def test_a_batch_in_the_last_entry_of_a_snapshot_has_an_unknown_outcome(is_named_first):
    route = new_route()
    waiter = submit(route)
    seq, _ = take(route)
    steps = [lambda: route.on_proposed(seq, 20), lambda: route.on_snapshot(20)]
    for step in steps if is_named_first else reversed(steps):
        step()
    assert list(map(type, waiter.outcomes)) == [OutcomeUnknown]


def test_a_batch_that_a_full_disk_rejects_is_not_sent_again_behind_a_later_batch():
    route = new_route()
    waiters = [submit_write(route, SetString(b"k", b"1")), submit_write(route, Del((b"k",)))]
    seq, _ = take(route)
    submit(route)
    take(route)
    route.on_rejected(seq, DiskFull.code, "the disk is full")
    assert [list(map(type, waiter.outcomes)) for waiter in waiters] == [[DiskFull], [DiskFull]]


def test_a_withdrawn_batch_is_not_sent_again_before_the_permissions_are_current():
    route = new_route()
    route._rights._backend.time.return_value = 1.0
    submit(route)
    route.on_rejected(take(route)[0], StaleRights.code, "users have changed")
    assert route.next_batch(LEADER) is None
    _, done = route._rights._backend.await_strict_read_index.call_args.args
    done(None)
    assert route.next_batch(LEADER) is not None


def test_a_batch_that_a_snapshot_may_hide_does_not_hold_up_the_withdrawn_batch_behind_it():
    route = new_route()
    route._rights._backend.time.return_value = 0.1
    hidden, _ = submit(route), take(route)
    submit(route)
    route.on_rejected(take(route)[0], StaleRights.code, "users have changed")
    route.on_snapshot(100)
    tick(route, 0.1)
    assert (hidden.outcomes, route.next_batch(LEADER)) == ([], None)  # catching up may still show the outcome
    _, done = route._rights._backend.await_strict_read_index.call_args.args
    done(None)
    tick(route, 0.2)
    assert list(map(type, hidden.outcomes)) == [OutcomeUnknown]
    assert route.is_first(take(route)[0])


@pytest.mark.parametrize(("second", "flag"), [(submit_early, IN_MEMORY), (submit, 0)])
def test_a_batch_may_be_applied_early_only_if_all_its_writes_have_durability_memory(second, flag):
    route = new_route()
    submit_early(route)
    second(route)
    assert take(route)[0] & IN_MEMORY == flag
