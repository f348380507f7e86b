"""A conversation for programs without asyncio."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Literal

import riverbus
from riverbus.client import background
from riverbus.client.writing.attempt import LEASE_S
from riverbus.client.writing.piping import Model, ModelThread
from riverbus.contrib.ai.answering import OnEnd, OnError
from riverbus.contrib.ai.conversation import QUESTIONS_DEFAULT, Conversation
from riverbus.contrib.ai.job import ModelFunction
from riverbus.contrib.ai.turns import Turn
from riverbus.contrib.ai.view import Load, Save
from riverbus.contrib.pusher import App, SyncApp


class _BackgroundConversation(Conversation):
    async def _call(self, model: Callable[[], Model]) -> Model:
        """Calls the function in a thread, since it may block, and all buses of the process share this loop."""
        chunks: Model = await ModelThread().end_with(model)
        return chunks


class SyncConversation:
    """A blocking version of `Conversation`, for a bus from `riverbus.sync`.

    The model runs in another thread, and may be async.
    """

    def __init__(
        self,
        bus: riverbus.sync.Bus,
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
        if isinstance(bus, riverbus.Bus):
            raise TypeError("bus must come from riverbus.sync.connect(), got an async bus: use Conversation with it")
        self._conversation = _BackgroundConversation(
            bus._bus,
            app,
            name,
            ttl=ttl,
            stream_prefix=stream_prefix,
            load=load,
            save=save,
            generate_message_id=generate_message_id,
            safe_to_repeat=safe_to_repeat,
        )
        self.name = name

    def open(self, streams_url: str, *, user: str | int | None = None) -> dict[str, Any]:
        return background.run(self._conversation.open(streams_url, user=user))

    def start(
        self,
        turn: Any,
        model: ModelFunction,
        *,
        attempts: int = 3,
        lease: float = LEASE_S,
        on_error: OnError | None = None,
        on_end: OnEnd | None = None,
    ) -> None:
        background.run(
            self._conversation.start(turn, model, attempts=attempts, lease=lease, on_error=on_error, on_end=on_end)
        )

    def ask(self, turn: Any) -> Turn:
        return background.run(self._conversation.ask(turn))

    def answer(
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
        answering = self._conversation.answer(
            turn,
            model,
            attempts=attempts,
            again=again,
            lease=lease,
            retry_within=retry_within,
            on_error=on_error,
            on_end=on_end,
        )
        return background.run(answering)

    def message(self, turn: Turn) -> dict[str, Any] | None:
        return background.run(self._conversation.message(turn))

    def messages(self, *, last: int | None = QUESTIONS_DEFAULT) -> list[dict[str, Any]]:
        return background.run(self._conversation.messages(last=last))

    def stop(self, turn_id: str) -> None:
        background.run(self._conversation.stop(turn_id))

    def sync(self) -> None:
        background.run(self._conversation.sync())

    def delete(self) -> None:
        background.run(self._conversation.delete())

    def stream(self, turn: Turn) -> riverbus.sync.Stream:
        return riverbus.sync.Stream(self._conversation.stream(turn))
