"""A leader takes each batch once, and in order, by whichever link it comes."""

import pytest

from riverbus.commands import Publish
from riverbus.core.consensus.batch_numbers import UNCHECKED, batch_number_of
from riverbus.core.state.entries import OF_GATEWAY, encode_batch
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
        assert home.engine.intake.take(None, _forward(home, int(word.rstrip("*")), word.endswith("*"))) is None
    home.settle()
    assert subscriber.messages() == taken.encode().split()


def test_a_batch_for_another_term_is_not_refused_because_a_copy_may_be_in_the_log():
    home = Home()
    forward = _forward(home, 1, True)
    assert home.engine.intake.take(None, forward._replace(term=forward.term - 1)) is None
    assert home.connect().do("BUS.LEN a") == 0


def _forward(home, number, is_first):
    batch = encode_batch(77, OF_GATEWAY | number, [Publish(b"a", 0, [b"%d" % number])])
    return CheckedForward(0, home.engine.shards[0].replica.term, batch_number_of(1, number, is_first), UNCHECKED, batch)
