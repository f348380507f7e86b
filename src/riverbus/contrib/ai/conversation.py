"""A conversation: the stream NAME/turns, and a stream NAME/answers/TURN for each turn.

An answer is created before its turn is appended, so a client that sees a turn finds its answer. A request may be
repeated at any point: the answer's writer decides which job starts the model.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, Literal
from urllib.parse import quote

import riverbus
from riverbus.client.bus import Bus
from riverbus.client.stream_json import DATA, json_of
from riverbus.client.streams import PREFIX, Stream
from riverbus.client.values import StreamFailed, StreamGone, StreamTaken
from riverbus.client.writing.attempt import LEASE_S
from riverbus.client.writing.piping import Model
from riverbus.contrib.ai.chunks import MessageBuilder, checked_chunk
from riverbus.contrib.ai.turns import BadTurn, Turn, check_name, check_turn, first_message
from riverbus.contrib.pusher import App, SyncApp
from riverbus.limits import MESSAGE_BYTES_MAX

TTL_S = 30 * 86400.0
_PAUSE_S = 1.0  # between two attempts
_RETRY_WITHIN_S = 5.0  # readers wait so long for the next attempt: the pause, and an election
_log = logging.getLogger("riverbus")
_jobs: set[asyncio.Task[Any]] = set()  # the event loop alone would not keep them alive


class Conversation:
    """The questions and answers of one chat, which all its clients see in one order. It keeps no state of its own."""

    def __init__(
        self, bus: Bus, app: App | SyncApp, name: str, *, ttl: float = TTL_S, stream_prefix: str | None = None
    ) -> None:
        """`name` is a path such as `chat/42`. Its streams last `ttl` seconds. `stream_prefix` is the app's setting."""
        if isinstance(bus, riverbus.sync.Bus):
            raise TypeError("bus must come from riverbus.connect(), got a sync bus: use SyncConversation with that one")
        check_name(name)
        self.name = name
        self._app = app
        prefix = app._prefix + PREFIX if stream_prefix is None else stream_prefix
        self._stream = partial(bus.stream, prefix=f"{prefix}{name}/", ttl=ttl)
        self._turns = self._stream("turns")

    async def open(self, streams_url: str, *, user: str | int | None = None) -> dict[str, str]:
        """Create the conversation if need be. Return the `url` and `token` with which a client reads and stops it.

        `streams_url` is where browsers reach the app's streams, such as `https://bus.example.com/streams/KEY`.
        Give the `user`, or a ban can't end what the token allows.
        """
        token = self._app.token(user, read=f"{self.name}/*", stop=f"{self.name}/answers/*")
        await self._turns.create()
        return {"url": f"{streams_url.rstrip('/')}/{quote(self.name)}", "token": token}

    async def start(self, turn: Any, model: Callable[[], Model], *, attempts: int = 3, lease: float = LEASE_S) -> None:
        """Do `ask`, and run `answer` in the background. A failure of its last attempt is logged.

        It returns once the answer has a writer, so clients learn of it if this process dies afterwards.
        """

        def begin() -> Model:
            if not begun.done():
                begun.set_result(None)
            return model()

        begun: Future[None] = Future()  # a sync program's model is called in another thread
        job = asyncio.create_task(self.answer(await self.ask(turn), begin, attempts=attempts, lease=lease))
        _jobs.add(job)
        job.add_done_callback(self._on_job_done)
        outcomes: list[asyncio.Future[Any]] = [job, asyncio.wrap_future(begun)]
        await asyncio.wait(outcomes, return_when=asyncio.FIRST_COMPLETED)
        if not begun.done():
            await job

    async def ask(self, turn: Any) -> Turn:
        """Record the `turn` of a client's request, so that all clients show it, and return it.

        It is safe to repeat. Raises BadTurn.
        """
        answer = self.stream(turn)
        body = json_of(turn)
        if len(body) > MESSAGE_BYTES_MAX:
            raise BadTurn(f"a turn must have at most {MESSAGE_BYTES_MAX} bytes, got {len(body)}")
        await answer.create()
        state = await answer._link.read(b"LAST", b"0")
        if not state.get(b"attempt"):  # else it is recorded, perhaps for longer than IDMP remembers
            turns = self._turns._link
            append = b"XADD", turns.key, b"IDMP", b"turns", turn["id"].encode(), b"*", DATA, body
            await turns.commander().transact(append, turns.expire_command)
        return dict(turn)

    async def answer(
        self,
        turn: Turn,
        model: Callable[[], Model],
        *,
        attempts: int = 3,
        again: Literal["restart"] | None = None,
        lease: float = LEASE_S,
        retry_within: float = 0.0,
    ) -> dict[str, Any] | None:
        """Write the answer to a recorded turn, and return its UIMessage when it is complete or stopped.

        Each attempt calls `model` for chunks of the AI SDK, and replaces the attempt before. An exception or an error
        chunk fails an attempt. The last one raises that exception, or ModelFailed.

        Returns None if another job has the answer, or if it was deleted. A job that a queue may repeat takes the
        answer over with again="restart". `lease` and `retry_within` are those of `Stream.writer`.
        """
        if attempts < 1:
            raise ValueError(f"attempts must be at least 1, got {attempts!r}")
        if again not in (None, "restart"):
            raise ValueError(f'again must be None or "restart", got {again!r}')
        stream = self.stream(turn)
        convert = partial(checked_chunk, first_message(turn)["id"])
        for attempts_left in reversed(range(attempts)):
            wait_s = max(retry_within, _RETRY_WITHIN_S) if attempts_left else retry_within
            writer = stream.writer(again=again, lease=lease, retry_within=wait_s, create=False)
            try:
                async with writer:
                    if writer.end is None:
                        await writer._pipe(await self._call(model), convert)
                break
            except (StreamTaken, StreamGone):
                return None
            except Exception:
                if not attempts_left:
                    raise
                _log.warning("an attempt of %s has failed, and is repeated", stream.key, exc_info=True)
            if writer.attempt:  # a job that never had the answer must not take it from another
                again = "restart"
            await asyncio.sleep(_PAUSE_S)
        return await self.message(turn)

    async def message(self, turn: Turn) -> dict[str, Any] | None:
        """Wait for the end of a turn's answer, and return the UIMessage that clients show, or None if it is gone.

        After a Stop or a failure it has what was stored until then. Any process may call this.
        """
        chunks: list[Any] = []
        try:
            with suppress(StreamFailed):
                async for entry in self.stream(turn).read(on_restart=chunks.clear):
                    chunks.append(entry.payload)
        except StreamGone:
            return None
        builder = MessageBuilder(first_message(turn))
        for chunk in chunks:
            builder.add(chunk)
        return builder.message

    def stream(self, turn: Turn) -> Stream:
        """Name the stream of a turn's answer, to stop it, ask how it has ended, or write it yourself."""
        check_turn(turn)
        return self._stream(f"answers/{turn['id']}")

    def _on_job_done(self, job: asyncio.Task[Any]) -> None:
        _jobs.discard(job)
        if not job.cancelled() and job.exception() is not None:
            _log.error("an answer in %s has failed", self.name, exc_info=job.exception())

    async def _call(self, model: Callable[[], Model]) -> Model:
        return model()
