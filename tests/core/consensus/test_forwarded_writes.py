"""A leader takes each batch once, and in order, by whichever link it comes."""

from unittest.mock import Mock

import pytest

from riverbus.commands import Publish
from riverbus.core.consensus.batch_numbers import UNCHECKED, StaleRights, batch_number_of
from riverbus.core.consensus.forwarded_writes import ForwardedWrites
from riverbus.core.state.entries import IN_MEMORY, OF_GATEWAY, encode_batch
from riverbus.messages.peer import CheckedForward
from tests.core.gateway.rig import Home


@pytest.mark.parametrize(
    ("sent", "taken"),
    [
        ("1* 2 1* 2 3", "1 2 3"),  # sent again through another home
        ("1* 3 2* 3", "1 2 3"),  # the second was lost, and the third must not overtake it
        ("1* 3* 2* 4", "1 3 4"),  # the gateway has given the second up, and a stalled home brings it late
        ("7 8 7* 8", "7 8"),  # a new leader knows no number yet
    ],
)
def test_numbers(sent, taken):
    """`*` marks a batch for which no earlier one is awaited."""
    home = Home()
    subscriber = home.connect()
    subscriber.do("SUBSCRIBE a")
    for word in sent.split():
        assert (
            home.engine.forwarded_writes.take(None, _forward(home, int(word.rstrip("*")), word.endswith("*"))) is None
        )
    home.settle()
    assert subscriber.messages() == taken.encode().split()


def test_a_batch_for_another_term_is_not_refused_because_a_copy_may_be_in_the_log():
    home = Home()
    forward = _forward(home, 1, True)
    assert home.engine.forwarded_writes.take(None, forward._replace(term=forward.term - 1)) is None
    assert home.connect().do("BUS.LEN a") == 0


def _forward(home, number, is_first):
    batch = encode_batch(77, OF_GATEWAY | number, [Publish(b"a", 0, [b"%d" % number])])
    return CheckedForward(0, home.engine.shards[0].replica.term, batch_number_of(1, number, is_first), UNCHECKED, batch)


class Leader:
    """The leader of two shards in term 7."""

    def __init__(self):
        self.replica = Mock(is_leader=True, term=7, applied_index=5)
        self.disk = Mock(is_full=False, is_refusing=False)
        self.forwarded_writes = ForwardedWrites([Mock(replica=self.replica)] * 2, Mock(), self.disk)

    def accepts(self, seq, is_first=False, term=7, shard=0, origin=77):
        """Forwards a batch, and returns True if the batch was submitted to the replica."""
        self.replica.submit.reset_mock()
        batch = encode_batch(origin, seq, [])
        forward = CheckedForward(shard, term, batch_number_of(0, seq, is_first), UNCHECKED, batch)
        assert self.forwarded_writes.take(2, forward) is None
        return self.replica.submit.called


@pytest.mark.parametrize(("is_leader", "term"), [(False, 7), (True, 9)])
def test_only_the_leader_of_the_addressed_term_accepts_a_batch_even_after_a_pause(is_leader, term):
    leader = Leader()
    leader.disk.is_full = True
    assert not leader.accepts(1)
    leader.disk.is_full = False
    leader.replica.is_leader, leader.replica.term = is_leader, term
    leader.forwarded_writes.resume()
    leader.replica.submit.assert_not_called()
    assert not leader.accepts(2)


def test_no_batch_overtakes_a_paused_batch():
    leader = Leader()
    leader.disk.is_full = True
    assert not leader.accepts(1)
    leader.disk.is_full = False
    assert not leader.accepts(2)
    leader.forwarded_writes.resume()
    assert [call.args[1] for call in leader.replica.submit.mock_calls] == [batch_number_of(0, n, False) for n in (1, 2)]


@pytest.mark.parametrize("other", [{"shard": 1}, {"origin": 78}])
def test_each_sender_has_its_own_numbers_in_each_shard(other):
    leader = Leader()
    assert leader.accepts(1)
    assert not leader.accepts(2, **other)
    assert leader.accepts(1, **other)


def test_a_number_of_an_earlier_term_does_not_make_a_batch_the_next():
    leader = Leader()
    assert leader.accepts(5, is_first=True)
    leader.replica.term = 9
    assert not leader.accepts(6, term=9)


def test_the_flag_for_durability_memory_is_no_part_of_a_number():
    leader = Leader()
    assert leader.accepts(1)
    assert leader.accepts(2)
    assert not leader.accepts(1 | IN_MEMORY, is_first=True)


def test_a_full_table_of_senders_keeps_the_most_recently_active_senders(monkeypatch):
    monkeypatch.setattr("riverbus.limits.SENDERS_MAX", 2)
    leader = Leader()
    for origin, seq in ((77, 1), (78, 1), (77, 2), (79, 1)):
        assert leader.accepts(seq, origin=origin)
    assert not leader.accepts(2, is_first=True, origin=77)


def test_a_batch_from_before_a_change_to_the_users_is_rejected_and_blocks_later_batches():
    leader = Leader()
    stale = CheckedForward(
        0, 7, batch_number_of(0, 1, True), leader.forwarded_writes.users_changed - 1, encode_batch(77, 1, [])
    )
    assert type(leader.forwarded_writes.take(2, stale)) is StaleRights
    assert not leader.accepts(2)
