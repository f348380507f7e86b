"""Asks all other nodes about what only they know (their sessions), and gathers the answers until a deadline.

An unreachable node is not waited for; a node that does not answer in time is left out. So is a node whose link is
nearly full: many long questions or answers would break the link, which Raft needs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from riverbus.core.loop.timers import Timer, Timers
from riverbus.core.ports.interfaces import Links
from riverbus.limits import ASK_BACKLOG_BYTES_MAX
from riverbus.messages.peer import Answer, Ask


class _Asked:
    __slots__ = ("answers", "done", "timer", "waiting")

    def __init__(self, done: Callable[[list[bytes]], None], waiting: set[int]) -> None:
        self.done = done
        self.waiting = waiting
        self.answers: list[bytes] = []
        self.timer: Timer | None = None


class Questions:
    def __init__(self, links: Links, timers: Timers) -> None:
        self._links = links
        self._timers = timers
        self._asked: dict[int, _Asked] = {}
        self._last_id = 0

    def ask(self, peers: Iterable[int], question: bytes, deadline: float, done: Callable[[list[bytes]], None]) -> None:
        reachable = [peer for peer in peers if self._links.is_up(peer) and self._has_room(peer)]
        if not reachable:
            done([])
            return
        self._last_id += 1
        asked_id = self._last_id
        asked = self._asked[asked_id] = _Asked(done, set(reachable))
        asked.timer = self._timers.schedule(deadline, lambda: self._finish(asked_id))
        for peer in reachable:
            self._links.send(peer, Ask(asked_id, question))

    def answer(self, peer: int, asked_id: int, answer: bytes) -> None:
        self._links.send(peer, Answer(asked_id, answer if self._has_room(peer) else b""))

    def _has_room(self, peer: int) -> bool:
        return self._links.backlog_bytes(peer) < ASK_BACKLOG_BYTES_MAX

    def on_answer(self, peer: int, answer: Answer) -> None:
        asked = self._asked.get(answer.id)
        if asked is not None and peer in asked.waiting:
            asked.waiting.discard(peer)
            asked.answers.append(answer.answer)
            if not asked.waiting:
                self._finish(answer.id)

    def on_peer_down(self, peer: int) -> None:
        for asked_id, asked in list(self._asked.items()):
            if peer in asked.waiting:
                asked.waiting.discard(peer)
                if not asked.waiting:
                    self._finish(asked_id)

    def _finish(self, asked_id: int) -> None:
        asked = self._asked.pop(asked_id, None)
        if asked is not None:
            if asked.timer is not None:
                asked.timer.cancel()
            asked.done(asked.answers)
