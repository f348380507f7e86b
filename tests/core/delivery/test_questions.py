"""Questions: every reachable node is asked, and the asker is told once, with what came in time."""

from __future__ import annotations

from riverbus.core.delivery.cluster_query import Questions
from riverbus.core.loop.timers import Timers
from riverbus.limits import PEER_OUTBOX_BYTES_MAX
from riverbus.messages.peer import Answer, Ask
from tests.core.delivery.links import FakeLinks


def asked_id(links: FakeLinks) -> int:
    message = links.sent[0][1]
    assert isinstance(message, Ask)
    return message.id


def test_all_reachable_nodes_are_asked_and_their_answers_gathered() -> None:
    links, timers, told = FakeLinks(2, 3), Timers(), list[list[bytes]]()
    questions = Questions(links, timers)
    questions.ask((2, 3, 4), b"?", 1.0, told.append)
    assert [peer for peer, _ in links.sent] == [2, 3]
    questions.on_answer(asked_id(links), 2, b"two")
    assert told == []
    questions.on_answer(asked_id(links), 3, b"three")
    assert told == [[b"two", b"three"]]
    assert timers.next_at is None


def test_nobody_in_reach_is_an_answer_at_once() -> None:
    told: list[list[bytes]] = []
    Questions(FakeLinks(), Timers()).ask((2, 3), b"?", 1.0, told.append)
    assert told == [[]]


def test_who_is_late_or_goes_away_is_left_out() -> None:
    links, timers, told = FakeLinks(2, 3, 4), Timers(), list[list[bytes]]()
    questions = Questions(links, timers)
    questions.ask((2, 3, 4), b"?", 1.0, told.append)
    questions.on_answer(asked_id(links), 2, b"two")
    questions.on_lost(3)
    assert told == []
    timers.now = 1.0
    timers.fire()
    assert told == [[b"two"]]
    questions.on_answer(asked_id(links), 4, b"too late")
    assert len(told) == 1


def test_an_answer_that_nobody_asked_for_or_that_comes_twice_changes_nothing() -> None:
    links, told = FakeLinks(2, 3), list[list[bytes]]()
    questions = Questions(links, Timers())
    questions.ask((2, 3), b"?", 1.0, told.append)
    questions.on_answer(asked_id(links) + 1, 2, b"stray")
    questions.on_answer(asked_id(links), 2, b"two")
    questions.on_answer(asked_id(links), 2, b"two again")
    assert told == []
    questions.on_lost(3)
    assert told == [[b"two"]]


def test_neither_questions_nor_answers_fill_a_link_until_it_is_dropped() -> None:
    links = FakeLinks(2, 3)
    links.backlogs[3] = PEER_OUTBOX_BYTES_MAX // 2
    questions = Questions(links, Timers())
    questions.ask((2, 3), b"?", 1.0, lambda _: None)
    assert [peer for peer, _ in links.sent] == [2]
    for peer in (2, 3):
        questions.answer(peer, 7, b"long")
    assert links.sent[1:] == [(2, Answer(7, b"long")), (3, Answer(7, b""))]
