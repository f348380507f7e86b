"""Changes keys at the target only if no other client has written them since they were read.

A copy must not overwrite a value that is newer than the value in its undo file, and an undo must not overwrite a key
that has changed since its check. Both therefore WATCH a batch of keys, read them, and change them in one transaction.
If the transaction aborts, each half of the batch is tried again, so that one busy key does not hold back the others.

Some servers cannot run such a transaction: the keys are in several shards or hash slots, WATCH is not permitted, or a
Redis is out of memory. The keys are then changed one by one without WATCH, and the report has a warning.

Missing collections are also created under WATCH. If that fails, the caller adds them by a slower but equally safe way.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import chain, islice
from typing import TypeVar

from riverbus.client.values import Refused
from riverbus.copying.keys import CHANGED, problem_of
from riverbus.copying.server import Command, Full, Interrupted, Server, Stopped
from riverbus.copying.writing import INTERRUPTED, Edit, check_results, write_each
from riverbus.limits import COPY_ATTEMPTS_MAX

E = TypeVar("E", bound=Edit)
UNWATCHED = (
    "the target did not accept WATCH for some keys, so a write that another client made to one of them "
    "just before it was changed is not in the undo file and was not noticed"
)


class Transactions:
    """Has a connection of its own, because the target's main connection is shared, and reconnects silently."""

    def __init__(self, target: Server, warnings: list[str]) -> None:
        self._target = target
        self._server = Server(target.title, target.address)
        self._warnings = warnings

    def close(self) -> None:
        self._server.close()

    async def run(
        self,
        edits: Sequence[E],
        prepare: Callable[[Sequence[E]], Awaitable[None]],
        on_abort: Callable[[], None] = lambda: None,
    ) -> None:
        """Applies edits in the target's selected database. An edit that fails gets a `problem`.

        Before each attempt, `prepare` reads the keys and may change the commands of the edits. `on_abort` is called
        after an attempt that is known to have changed nothing.
        """
        if not edits:
            return
        for _ in range(COPY_ATTEMPTS_MAX):
            is_watched = await self._watch(edits)
            await prepare(edits)
            try:
                problem = await self._execute([edit for edit in edits if edit.commands], is_watched)
            except Interrupted:
                problem = INTERRUPTED
                continue
            if not problem:
                return
            on_abort()
            if half := len(edits) // 2:
                await self.run(edits[:half], prepare, on_abort)
                await self.run(edits[half:], prepare, on_abort)
                return
            if problem != CHANGED:
                break
        for edit in edits:
            edit.problem = problem

    async def create(self, edits: Sequence[Edit]) -> bool:
        """Applies edits in one transaction, provided that none of their keys exists.

        Returns False if that did not work, or if the reply was lost. An edit that fails by itself gets a `problem`.
        """
        if await self._watch(edits) and await self._target.ask([(b"EXISTS", *(edit.name for edit in edits))]) == [0]:
            with suppress(Interrupted):
                return await self._execute_watched(edits) == ""
        return False

    async def _watch(self, edits: Sequence[Edit]) -> bool:
        server = self._server
        if not await server.select(self._target.database):
            raise Stopped(f"{server} must allow SELECT {self._target.database}, but no longer does")
        _, reply = await server.ask([(b"UNWATCH",), (b"WATCH", *(edit.name for edit in edits))])
        if isinstance(reply, Refused):
            await server.maybe(b"UNWATCH")  # otherwise Riverbus would reject the next EXEC
        return not isinstance(reply, Refused)

    async def _execute(self, edits: Sequence[Edit], is_watched: bool) -> str:
        """Returns why the whole transaction was rejected, or "". Raises Interrupted."""
        if not edits:
            return ""
        if is_watched and (problem := await self._execute_watched(edits)) is not None:
            return problem
        if UNWATCHED not in self._warnings:
            self._warnings.append(UNWATCHED)
        await write_each(self._server.ask_once, edits)
        return ""

    async def _execute_watched(self, edits: Sequence[Edit]) -> str | None:
        """Like `_execute`, but returns None if the server cannot run the edits as one transaction."""
        if not self._server.is_connected:
            raise Interrupted("the connection was lost after WATCH")
        commands: list[Command] = [(b"MULTI",), *chain.from_iterable(edit.commands for edit in edits), (b"EXEC",)]
        try:
            replies = await self._server.ask_once(commands)
        except Full:  # a full Redis rejects every transaction, but still deletes keys
            return None
        if refusals := [reply for reply in replies if isinstance(reply, Refused)]:
            return None if refusals[0].code == "CROSSSLOT" else problem_of(refusals[0])
        if replies[-1] is None:
            return CHANGED
        results = iter(replies[-1])
        for edit in edits:
            check_results(edit, list(islice(results, len(edit.commands))))
        return ""
