"""Knows which channels are streams, because a publish to a stream needs the right to write that key.

Only users who lack that right make the gateway ask. An answer is believed for at most twice GATEWAY_STREAMS_S.
It is the sessions' `Warming`: a command waits in its pipeline until the answer is there.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Any

from riverbus import limits
from riverbus.commands import Command, Publish, PublishOnce, PublishRun
from riverbus.core.loop.steps import Task
from riverbus.messages.feed import FindStreams

if TYPE_CHECKING:
    from riverbus.core.gateway.home import HomeLink
    from riverbus.core.sessions.session import Session
    from riverbus.messages import BusError

_AHEAD = 256  # pipelined publishes that one request is for


class KnownStreams:
    def __init__(self, home: HomeLink) -> None:
        self._home = home
        self._young: dict[bytes, bool] = {}
        self._old: dict[bytes, bool] = {}
        self._age_at = 0.0

    def is_stream(self, channel: bytes, of_xadd: bool) -> bool:
        """In doubt it is one, which takes more rights."""
        return self._young.get(channel, self._old.get(channel, True))

    def on_tick(self, now: float) -> None:
        if now >= self._age_at:
            self._old, self._young, self._age_at = self._young, {}, now + limits.GATEWAY_STREAMS_S

    def lacks_for_rights(self, session: Session, command: Command) -> bool:
        if (rights := session.rights) is None or not isinstance(command, Publish | PublishOnce | PublishRun):
            return False
        is_known = command.channel in self._young or command.channel in self._old
        return not is_known and rights.depends_on_state(command) and rights.denial(command) is not None

    def for_command(self, session: Session, command: Command, behind: Sequence[Command], at: int) -> Task[None] | None:
        if not session.is_authenticated or not self.lacks_for_rights(session, command):
            return None
        return self._find(session, command, [command, *islice(behind, at, at + _AHEAD)])

    def _find(self, session: Session, command: Command, commands: list[Command]) -> Task[None]:
        while self.lacks_for_rights(session, command):
            channels = list({each[0]: None for each in commands if self.lacks_for_rights(session, each)})
            answers: list[list[bool]] = []

            def done(found: list[bool], channels: list[bytes] = channels, answers: list[list[bool]] = answers) -> None:
                self._young.update(zip(channels, found, strict=False))
                answers.append(found)
                session.want_turn()

            self._home.request(FindStreams(0, channels), list[bool], done, lambda _: session.disconnect(None))
            while not answers:
                yield 1

    def then(
        self, uses: list[tuple[bytes, Any]], done: Callable[[], object], refused: Callable[[BusError], object]
    ) -> None:
        """A gateway runs no command that reads keys."""
        done()
