"""A conversation for programs without asyncio."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Literal

import riverbus
from riverbus.client import background
from riverbus.client.writing.attempt import LEASE_S
from riverbus.client.writing.piping import Model, ModelThread
from riverbus.contrib.ai.conversation import TTL_S, Conversation
from riverbus.contrib.ai.turns import Turn
from riverbus.contrib.pusher import App, SyncApp


class _BackgroundConversation(Conversation):
    async def _call(self, model: Callable[[], Model]) -> Model:
        """Calls the function in a thread, since it may block, and all buses of the process share this loop."""
        chunks: Model = await ModelThread().end_with(model)
        return chunks


class SyncConversation:
    """Like `Conversation`, with a bus of `riverbus.sync`. The model runs in another thread, and may be async."""

    def __init__(
        self,
        bus: riverbus.sync.Bus,
        app: App | SyncApp,
        name: str,
        *,
        ttl: float = TTL_S,
        stream_prefix: str | None = None,
    ) -> None:
        if isinstance(bus, riverbus.Bus):
            raise TypeError("bus must come from riverbus.sync.connect(), got an async bus: use Conversation with it")
        self._conversation = _BackgroundConversation(bus._bus, app, name, ttl=ttl, stream_prefix=stream_prefix)
        self.name = name

    def open(self, streams_url: str, *, user: str | int | None = None) -> dict[str, str]:
        return background.run(self._conversation.open(streams_url, user=user))

    def start(self, turn: Any, model: Callable[[], Model], *, attempts: int = 3, lease: float = LEASE_S) -> None:
        background.run(self._conversation.start(turn, model, attempts=attempts, lease=lease))

    def ask(self, turn: Any) -> Turn:
        return background.run(self._conversation.ask(turn))

    def answer(
        self,
        turn: Turn,
        model: Callable[[], Model],
        *,
        attempts: int = 3,
        again: Literal["restart"] | None = None,
        lease: float = LEASE_S,
        retry_within: float = 0.0,
    ) -> dict[str, Any] | None:
        answering = self._conversation.answer(
            turn, model, attempts=attempts, again=again, lease=lease, retry_within=retry_within
        )
        return background.run(answering)

    def message(self, turn: Turn) -> dict[str, Any] | None:
        return background.run(self._conversation.message(turn))

    def stream(self, turn: Turn) -> riverbus.sync.Stream:
        return riverbus.sync.Stream(self._conversation.stream(turn))
