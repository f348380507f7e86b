"""Asks several processes one question, and gathers their answers until a deadline.

`OpenQuestions` tracks who has yet to answer, for other nodes and for gateways (core/feeds/feeds.py) alike.
`Questions` asks the other nodes about what only they know, such as their sessions.

A node that is out of reach, or does not answer in time, is left out. So is a node whose link is nearly full: many long
questions or answers would break the link, which Raft needs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import count
from typing import NamedTuple

from riverbus.core.loop.timers import Timers
from riverbus.core.ports.interfaces import Links
from riverbus.limits import ASK_BACKLOG_BYTES_MAX
from riverbus.messages.peer import Answer, Ask

Answered = Callable[[Mapping[int, bytes]], None]  # takes the answers by process, in order of arrival


class _Asked(NamedTuple):
    waiting: set[int]
    answers: dict[int, bytes]
    done: Answered


class OpenQuestions:
    """Questions by their number. A process is a peer or a gateway's origin. Each `done` is called once."""

    def __init__(self) -> None:
        self._asked: dict[int, _Asked] = {}

    def add(self, number: int, processes: Iterable[int], done: Answered) -> None:
        """The caller sends the question, and calls `finish` at its deadline."""
        self._asked[number] = _Asked(set(processes), {}, done)

    def awaits(self, number: int, process: int) -> bool:
        return number in self._asked and process in self._asked[number].waiting

    def on_answer(self, number: int, process: int, answer: bytes) -> None:
        if self.awaits(number, process):
            self._asked[number].answers[process] = answer
            self._stop_waiting(number, process)

    def on_lost(self, process: int) -> None:
        for number in list(self._asked):
            if self.awaits(number, process):
                self._stop_waiting(number, process)

    def finish(self, number: int) -> None:
        if (asked := self._asked.pop(number, None)) is not None:
            asked.done(asked.answers)

    def _stop_waiting(self, number: int, process: int) -> None:
        waiting = self._asked[number].waiting
        waiting.remove(process)
        if not waiting:
            self.finish(number)


class Questions(OpenQuestions):
    def __init__(self, links: Links, timers: Timers) -> None:
        super().__init__()
        self._links = links
        self._timers = timers
        self._numbers = count(1)

    def ask(self, peers: Iterable[int], question: bytes, deadline: float, done: Callable[[list[bytes]], None]) -> None:
        reachable = [peer for peer in peers if self._links.is_up(peer) and self._has_room(peer)]
        if not reachable:
            done([])
            return
        number = next(self._numbers)
        timer = self._timers.schedule(deadline, partial(self.finish, number))

        def on_answers(answers: Mapping[int, bytes]) -> None:
            timer.cancel()
            done(list(answers.values()))

        self.add(number, reachable, on_answers)
        for peer in reachable:
            self._links.send(peer, Ask(number, question))

    def answer(self, peer: int, number: int, answer: bytes) -> None:
        self._links.send(peer, Answer(number, answer if self._has_room(peer) else b""))

    def _has_room(self, peer: int) -> bool:
        return self._links.backlog_bytes(peer) < ASK_BACKLOG_BYTES_MAX
