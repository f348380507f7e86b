"""One request's or job's view of a conversation: its log as far as it was read, and the app's stored messages.

The log is read before `load` is called, so the stored messages have at least what the log calls saved. Each append
reads the log again, and is undone if the conversation was deleted meanwhile.
"""

from __future__ import annotations

import asyncio
import json
import reprlib
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeAlias

from riverbus.client.stream_json import json_of
from riverbus.client.values import StreamGone
from riverbus.contrib.ai import streams
from riverbus.contrib.ai.callbacks import call_app
from riverbus.contrib.ai.chunks import Json, omit
from riverbus.contrib.ai.history import history_of, without_empty
from riverbus.contrib.ai.journal import Journal
from riverbus.contrib.ai.large_messages import digests_in, is_stub, read_version, read_whole, store_large
from riverbus.contrib.ai.log import Log
from riverbus.contrib.ai.marks import newest_save_in, unless_deleted
from riverbus.contrib.ai.outcome import answer_entry
from riverbus.contrib.ai.turns import is_message, is_turn_id
from riverbus.contrib.ai.versions import StoredMessages, inline_bytes_max, newest_version, replaced_turns
from riverbus.messages.http_streams import FAILURES

Load: TypeAlias = Callable[[], Sequence[Any] | Awaitable[Sequence[Any]]]
Save: TypeAlias = Callable[[list[Json]], object]


class LogGone(Exception):
    """The log that a view has read was deleted, or has expired."""


@dataclass(frozen=True, slots=True)
class ChatOptions:
    load: Load | None
    save: Save | None
    generate_message_id: Callable[[], object] | None
    safe_to_repeat: frozenset[str]


class ChatView:
    def __init__(self, chat: streams.ChatStreams, options: ChatOptions) -> None:
        self.streams = chat
        self.options = options
        self.log = Log()
        self.log_bytes = 0
        self.epoch: str | None = None
        self.turn_ids: list[str] = []  # also of turns that don't count
        self.large = StoredMessages()
        self.running: dict[str, Json] = {}  # by their turn's id, the messages that were being written
        self.stored: list[Json] = []
        self.saved: str | None = None  # the last save before `stored` was loaded
        self._last_read: streams.Contents | None = None
        self._reading = asyncio.Lock()

    @property
    def has_log(self) -> bool:
        return self._last_read is not None

    @property
    def is_being_deleted(self) -> bool:
        """True if the log is older than the last deletion. Turns of version 0.6 may lack their epoch."""
        epochs = {turn.get("epoch") for turn in self.log.turns.values() if "after" in turn}
        return self.epoch is not None and bool(epochs) and self.epoch not in epochs

    def anew(self) -> ChatView:
        return ChatView(self.streams, self.options)

    async def read(self) -> None:
        """Reads the log's new entries. Raises LogGone, but not at the first call."""
        async with self._reading:
            before = self._last_read
            reading = streams.read_contents(self.streams.turns, before.last_id if before else None)
            try:
                contents, epoch = await asyncio.gather(reading, self.streams.epoch())
            except StreamGone as error:
                if before is None:
                    raise
                raise LogGone from error  # a new log does not know the old one's ids
            if before is not None:
                is_same_log = contents is not None and contents.incarnation == before.incarnation
                if not is_same_log or epoch not in (None, self.epoch):
                    raise LogGone
            self.epoch = epoch
            if contents is not None:
                self._take(contents)

    async def append(self, entry: Json) -> None:
        """Appends an entry, renews the ttl, and reads the log up to there. Raises LogGone."""
        entry = await store_large(self.streams, entry, inline_bytes_max(self.log, entry))
        entry_id, _ = await asyncio.gather(streams.append(self.streams.turns, entry, key=entry.get("id")), self.renew())
        try:
            await self.read()
            if entry_id is None:
                raise LogGone
        except LogGone:
            await streams.for_each(streams.remove, list(map(self.streams.message, digests_in(entry))))
            has_message = "question" in entry or "message" in entry
            if entry_id is not None and has_message:
                await self.anew()._remove_unless_in_use()
            raise
        if (
            "id" not in entry
            and "message" in entry
            and (previous := self.log.turns.get(entry["turn"], {}).get("continues"))
        ):
            obsolete = sorted(self.large.obsolete(self.log, previous))
            await streams.for_each(streams.remove, list(map(self.streams.message, obsolete)))

    async def remove(self) -> None:
        """Deletes the streams. The log goes after those that it names, so that a repeat finds what is left."""
        await streams.for_each(streams.remove, list(map(self.streams.answer, self.turn_ids)))
        await streams.for_each(streams.remove, list(map(self.streams.journal, self.turn_ids)))
        await streams.for_each(streams.remove, list(map(self.streams.message, sorted(self.large.owners))))
        await streams.remove(self.streams.turns)

    async def renew(self) -> None:
        """Postpones the expiry of the log, and of all that it needs."""
        needed = [self.streams.turns, *map(self.streams.message, sorted(self.large.needed(self.log)))]
        if self.epoch is not None:
            needed.append(self.streams.deletions)
        await streams.for_each(streams.renew, needed)

    async def load(self) -> None:
        """Loads the stored messages, and notes in the log if they confirm a save."""
        if self.options.load is None:
            return
        before = self.log.copy()  # a concurrent read may add a save that the loaded messages lack
        stored = unless_deleted(before, await self.call_load())
        confirmed = newest_save_in(before, stored)
        self.stored, self.saved = stored, confirmed or before.saved
        if confirmed is not None:
            with suppress(LogGone):  # the next read or append raises it again
                await self.append({"type": "save-confirmed", "save": confirmed})

    async def call_load(self) -> list[Json]:
        return [] if self.options.load is None else _checked_messages(await call_app(self.options.load))

    def history(self, *, with_running: bool = True) -> list[Json]:
        """Returns the messages, with stubs and empty answers."""
        answers = {turn_id: entry["message"] for turn_id, entry in self.log.answers.items()}
        if with_running:
            answers = self.running | answers
        return history_of(self.stored, self.log.turns_since(self.saved), lambda turn: answers.get(turn["id"]))

    async def whole(self, messages: list[Json]) -> list[Json]:
        """Returns the messages without empty answers, and with large ones in place of their stubs."""
        large = iter(await streams.for_each(self.read_newest, list(filter(is_stub, messages))))
        return [next(large) if is_stub(message) else message for message in without_empty(messages)]

    async def read_newest(self, message: Json) -> Json:
        """Returns a message in full. If this version has been removed, returns the version that has replaced it."""
        while (whole := await read_version(self.streams, message)) is None:
            with suppress(LogGone):
                await self.read()
            if (newest := newest_version(self.log, message)) == message:
                return omit(message, "stored")
            message = newest
        return whole

    async def journal(self, turn_id: str) -> Journal:
        contents = await streams.read_contents(self.streams.journal(turn_id))
        return Journal(contents.payloads if contents else (), self.options.safe_to_repeat)

    async def outcome(self, turn: Json) -> Json:
        """Returns the entry that a turn's answer would get now."""
        is_removed = turn["id"] in replaced_turns(self.log) and is_stub(self.log.turns[turn["id"]]["question"])
        if is_removed:  # without its question, the chunks make no message
            known = self.log.answers[turn["id"]]
            return known | {"message": await self.read_newest(known["message"])}
        if turn["question"]["role"] == "assistant":
            turn = turn | {"question": await read_whole(self.streams, turn["question"])}
        stream = None
        with suppress(StreamGone):  # a trimmed answer counts as expired
            stream = await streams.read_contents(self.streams.answer(turn["id"]))
        return answer_entry(turn, stream, await self.journal(turn["id"]))  # second, so that it has every call

    async def record(self, turn: Json) -> Json:
        """Appends the entry of a turn's answer if that has ended, and the log lacks it. Returns the entry."""
        entry = await self.outcome(turn)
        if entry["end"] is None:
            self.running[turn["id"]] = entry["message"]
            return entry
        self.running.pop(turn["id"], None)
        await self.read()
        if self.log.is_news(entry):
            await self.append(entry)
        return entry

    async def record_all(self) -> None:
        """Records the answers whose writers have not, and notes those that are running."""
        ends = {turn_id: entry.get("end") for turn_id, entry in self.log.answers.items()}
        doubtful = [turn for turn in self.log.turns.values() if ends.get(turn["id"]) in (None, *FAILURES)]
        self.running.clear()
        await streams.for_each(self._record_if_changed, doubtful)

    async def _record_if_changed(self, turn: Json) -> None:
        if known := self.log.answers.get(turn["id"]):  # a late job may have restarted it
            state = await streams.read_state(self.streams.answer(turn["id"]))
            if state is None or state.attempt == known["attempt"]:
                return
        await self.record(turn)

    async def _remove_unless_in_use(self) -> None:
        await self.read()
        if self.epoch is not None and all(turn.get("epoch") != self.epoch for turn in self.log.turns.values()):
            await self.remove()

    def _take(self, contents: streams.Contents) -> None:
        self._last_read = contents
        self.log_bytes += contents.size
        for entry in contents.payloads:
            self.log.add(entry)
            if isinstance(entry, dict):
                self.large.add(entry)
                if is_turn_id(entry.get("id")):
                    self.turn_ids.append(entry["id"])


def _checked_messages(loaded: object) -> list[Json]:
    if not isinstance(loaded, list | tuple):
        raise TypeError(f"load must return a list of UIMessages, got {type(loaded).__name__}")
    messages: list[Json] = json.loads(json_of(loaded))
    for message in messages:
        if not is_message(message, roles=("system", "user", "assistant")):
            raise TypeError(f"load must return UIMessages with an id, a role and parts, got {reprlib.repr(message)}")
    return messages
