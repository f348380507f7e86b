"""The backend of one chat. docs/reference/conversation-format.md describes its streams.

Any call may be repeated, in any process. Each makes its own view of the conversation (view.py), and leaves the work to
asking.py, answering.py or saving.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Literal
from urllib.parse import quote

import riverbus
from riverbus.client.bus import Bus
from riverbus.client.streams import PREFIX, Stream
from riverbus.client.values import StreamFailed, StreamGone, logger
from riverbus.client.writing.attempt import LEASE_S
from riverbus.client.writing.piping import Model
from riverbus.contrib.ai.answering import Answering, AnswerOptions, OnEnd, OnError
from riverbus.contrib.ai.asking import record_turn
from riverbus.contrib.ai.callbacks import check_functions, detach
from riverbus.contrib.ai.job import ModelFunction
from riverbus.contrib.ai.saving import delete_all, is_futile, save_changes
from riverbus.contrib.ai.streams import ChatStreams
from riverbus.contrib.ai.turns import Turn, check_id, check_name, check_posted_turn, check_turn
from riverbus.contrib.ai.view import ChatOptions, ChatView, Load, LogGone, Save
from riverbus.contrib.pusher import App, SyncApp

QUESTIONS_DEFAULT = 20
_TTL_S_MIN_WITH_SAVE = 7 * 86400.0  # the bus has the only copy while the database is away
_FORMAT_VERSION = "2"


class Conversation:
    """The questions and answers of one AI chat, which all of the chat's clients see in the same order.

    A *turn* is one request from a client, such as a question, and a *UIMessage* is a message in the AI SDK's format.
    The object holds no state of its own, so you can create one for each request.
    """

    def __init__(
        self,
        bus: Bus,
        app: App | SyncApp,
        name: str,
        *,
        ttl: float | None = None,
        stream_prefix: str | None = None,
        load: Load | None = None,
        save: Save | None = None,
        generate_message_id: Callable[[], object] | None = None,
        safe_to_repeat: Iterable[str] = (),
    ) -> None:
        """Create a handle for the conversation `name`, which is a path such as `chat/42`.

        - `ttl` is the lifetime of the conversation's streams in seconds. With `save`, the lifetime is at least 7 days.
          Without `ttl`, the lifetime is 30 days, but a stream that expires later, or never, keeps its expiry.
        - `stream_prefix` must match the app's `stream_prefix` setting, if you have changed that setting.
        - `load()` returns the list of UIMessages from your database, and `save(messages)` replaces that list. Without
          these functions, the history is stored only in the bus.
        - `generate_message_id()` returns the ID for an answer.
        - `safe_to_repeat` lists the names of the tools that may run again after an interruption.

        The functions may be async, and synchronous functions run in a thread. Raises `TypeError` if `bus` is a
        synchronous bus, or if you pass only one of `load` and `save`.
        """
        if isinstance(bus, riverbus.sync.Bus):
            raise TypeError("bus must come from riverbus.connect(), got a sync bus: use SyncConversation with that one")
        check_name(name)
        check_functions(load=load, save=save, generate_message_id=generate_message_id)
        if (load is None) != (save is None):
            raise TypeError("load and save must be given together, got only one")
        tools = frozenset(safe_to_repeat)
        if isinstance(safe_to_repeat, str) or not all(isinstance(tool, str) for tool in tools):
            raise TypeError(f"safe_to_repeat must be a list of tools' names, got {safe_to_repeat!r}")
        self.name = name
        self._app = app
        prefix = app._prefix + PREFIX if stream_prefix is None else stream_prefix
        lifetime = ttl if save is None or ttl is None else max(ttl, _TTL_S_MIN_WITH_SAVE)
        self._streams = ChatStreams(bus, f"{prefix}{name}/", lifetime)
        self._options = ChatOptions(load, save, generate_message_id, tools)

    async def open(self, streams_url: str, *, user: str | int | None = None) -> dict[str, Any]:
        """Create the conversation if necessary, and return the response body for a client's GET request.

        The response contains the `url` and `token` that the client uses to read and stop answers. If the conversation
        has a `load` function, the response also contains the stored `messages`. This method also does the work of
        `sync`, but logs a failure to save instead of raising it.

        `streams_url` is the address at which browsers reach the app's streams, such as
        `https://bus.example.com/streams/KEY`. Pass `user`, because otherwise a ban can't revoke the token.
        """
        readable = [f"{self.name}/{path}" for path in ("turns", "deletions", "answers/*", "messages/*")]
        response: dict[str, Any] = {
            "url": f"{streams_url.rstrip('/')}/{quote(self.name)}",
            "token": self._app.token(user, read=readable, stop=f"{self.name}/answers/*"),
            "version": _FORMAT_VERSION,
        }
        await self._streams.turns.create()
        view = await self._read()
        try:
            with suppress(LogGone):  # the client learns of it from the bus
                await asyncio.gather(view.renew(), view.record_all())
                if not is_futile(view):
                    await save_changes(view)
        except Exception:  # noqa: BLE001 - the bus has what the database lacks
            logger.exception("saving %s has failed", self.name)
        if view.epoch is not None:
            response["epoch"] = view.epoch
        if self._options.load is not None:
            await view.load()
            response["messages"] = [message for message in view.stored if message["role"] != "system"]
            response["saved"] = view.saved
        return response

    async def start(
        self,
        turn: Any,
        model: ModelFunction,
        *,
        attempts: int = 3,
        lease: float = LEASE_S,
        on_error: OnError | None = None,
        on_end: OnEnd | None = None,
    ) -> None:
        """Record a turn as `ask` does, and run `answer` in the background.

        This method returns once the answer has a writer, so that clients are notified if this process crashes later.
        Exceptions from the background task are logged.
        """
        options = AnswerOptions(model, attempts, lease, on_error, on_end)
        check_posted_turn(turn)
        view = ChatView(self._streams, self._options)
        is_new = await record_turn(view, dict(turn))
        if "claim" in turn:
            return
        answering = Answering(view, view.log.turns[turn["id"]], options, self._call)
        job = detach(answering.run(is_new=is_new))
        job.add_done_callback(self._on_job_done)
        outcomes: list[asyncio.Future[Any]] = [job, answering.begun]
        await asyncio.wait(outcomes, return_when=asyncio.FIRST_COMPLETED)
        if not answering.begun.done():
            await job

    async def ask(self, turn: Any) -> Turn:
        """Record the `turn` from a client's request, so that all clients display it, and return the turn.

        This method is idempotent. Raises `BadTurn` if the turn is rejected.
        """
        check_posted_turn(turn)
        await record_turn(ChatView(self._streams, self._options), dict(turn))
        return dict(turn)

    async def answer(
        self,
        turn: Turn,
        model: ModelFunction,
        *,
        attempts: int = 3,
        again: Literal["restart"] | None = None,
        lease: float = LEASE_S,
        retry_within: float = 0.0,
        on_error: OnError | None = None,
        on_end: OnEnd | None = None,
    ) -> dict[str, Any] | None:
        """Write and save the answer to a recorded turn, and return its UIMessage once it is complete or stopped.

        Each attempt calls `model`, which produces AI SDK chunks. If `model` has a required parameter, it receives a
        `Job`. An exception or an error chunk fails the attempt, and the answer is tried up to `attempts` times. If the
        model is `guarded`, the next attempt keeps the steps that called tools.

        A failed attempt is not retried if a model that is not `guarded` has called a tool, or if the provider may have
        run a tool itself. Unless the model has read `Job.attempt`, it is also not retried if the provider rejected the
        request permanently, or if the provider's SDK has already retried it. When the last attempt fails, the fullest
        attempt is saved, and this method raises the model's exception or `ModelFailed`. If `save` fails three times,
        its exception is raised.

        `on_error(error)` is called with the exception of each failed attempt, and clients display the last string that
        it returns. `on_end(message, end)` is called after the answer is saved.

        If a job queue may run this call again, pass `again="restart"` so that the repeated job takes over the answer.
        If the answer has already failed permanently, the repeated job returns the failed answer's message. `lease` and
        `retry_within` are in seconds, and work as in `Stream.writer`.

        Returns `None` if another job owns the answer, if the answer was deleted, or if the turn only claims a
        client-side tool call.
        """
        options = AnswerOptions(model, attempts, lease, on_error, on_end, again, retry_within)
        check_turn(turn)
        if "claim" in turn:
            return None
        view = await self._read()
        if (recorded := view.log.turns.get(turn["id"])) is None:
            return None
        return await Answering(view, recorded, options, self._call).run(is_new=False)

    async def message(self, turn: Turn) -> dict[str, Any] | None:
        """Wait until a turn's answer ends, and return the UIMessage that clients display.

        If the answer was stopped or failed, the message contains the part that was stored. Returns `None` if the answer
        no longer exists. You can call this method from any process.
        """
        with suppress(StreamFailed, StreamGone):
            async for _ in self.stream(turn).read(last=0, on_restart=lambda: None):
                pass
        view = await self._read()
        entry = await view.outcome(view.log.turns.get(turn["id"], dict(turn)))
        if not view.log.is_news(entry):
            entry = view.log.answers[turn["id"]]
        return None if entry["end"] == "expired" else await view.read_newest(entry["message"])

    async def messages(self, *, last: int | None = QUESTIONS_DEFAULT) -> list[dict[str, Any]]:
        """Return the history, starting with the `last` most recent questions. Pass `None` for the whole history.

        Answers that are still running are included with their content so far. Raises `ValueError` if `last` is less
        than 1.
        """
        if last is not None and last < 1:
            raise ValueError(f"last must be at least 1 or None, got {last!r}")
        view = await self._read()
        try:
            await asyncio.gather(view.record_all(), view.load())
        except LogGone:
            return []
        history = view.history()
        questions = [index for index, message in enumerate(history) if message["role"] == "user"]
        first = 0 if last is None or len(questions) <= last else questions[-last]
        return await view.whole(history[first:])

    async def stop(self, turn_id: str) -> None:
        """Stop a turn's answer, unless it has already ended. You can call this method from any process."""
        check_id("id", turn_id)
        await self._streams.answer(turn_id).stop()

    async def sync(self) -> None:
        """Record and save the answers that a crashed backend left unsaved.

        Exceptions from `load` and `save` are propagated.
        """
        view = await self._read()
        with suppress(LogGone):
            await view.record_all()
            await save_changes(view)

    async def delete(self) -> None:
        """Stop running models, delete all messages, and notify connected clients.

        The messages are deleted from the bus, and from your database by calling `save([])`. This method is idempotent.
        """
        await delete_all(ChatView(self._streams, self._options))

    def stream(self, turn: Turn) -> Stream:
        """Return the stream of a turn's answer, so that you can stop it, check how it ended or write it yourself."""
        check_turn(turn)
        return self._streams.answer(turn["id"])

    async def _read(self) -> ChatView:
        view = ChatView(self._streams, self._options)
        await view.read()
        return view

    def _on_job_done(self, job: asyncio.Task[Any]) -> None:
        if not job.cancelled() and job.exception() is not None:
            logger.error("an answer in %s has failed", self.name, exc_info=job.exception())

    async def _call(self, model: Callable[[], Model]) -> Model:
        return model()
