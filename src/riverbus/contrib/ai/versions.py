"""Keeps a chat's storage linear in the number of tool calls. ai-server/versions.js implements the same rules.

Each output of a browser's tool, and each approval, stores the whole assistant message twice: as a turn's question, and
as that turn's answer. Entries cannot be removed from the log, so only the first versions of the message are stored
there. Each later version is stored in a separate stream, which is deleted once the next turn's answer is recorded. If a
crash prevents the deletion, the stream expires, because no backend renews it.
"""

from __future__ import annotations

from riverbus.client.stream_json import json_of
from riverbus.contrib.ai.chunks import Json
from riverbus.contrib.ai.large_messages import is_stub
from riverbus.contrib.ai.log import Log
from riverbus.limits import CHAT_INLINE_BYTES_MAX

_LOGGED_BYTES_MAX = 64 * 1024  # of the versions of one message. Up to here, a client needs no further request
_SMALL_BYTES_MAX = 1024  # a stub would save little


def inline_bytes_max(log: Log, entry: Json) -> int:
    """Returns the size up to which the log itself holds an entry's question or answer."""
    message = entry.get("question") or entry.get("message")
    if message is None:
        return CHAT_INLINE_BYTES_MAX
    logged = [turn["question"] for turn in log.turns.values()] + [each["message"] for each in log.answers.values()]
    versions = [each for each in logged if (each["id"], each["role"]) == (message["id"], "assistant")]
    return _SMALL_BYTES_MAX if len(json_of(versions)) > _LOGGED_BYTES_MAX else CHAT_INLINE_BYTES_MAX


def replaced_turns(log: Log) -> set[str]:
    """Returns the IDs of the turns whose message a later recorded answer has replaced."""
    recorded = log.turns.keys() & log.answers.keys()
    return recorded & {str(log.turns[turn_id].get("continues") or "") for turn_id in recorded}


def newest_version(log: Log, message: Json) -> Json:
    answers = (log.answers[turn_id]["message"] for turn_id in reversed(log.turns) if turn_id in log.answers)
    return next((answer for answer in answers if answer["id"] == message["id"]), message)


class StoredMessages:
    """The hashes of the messages that have streams of their own. Equal versions share a stream."""

    def __init__(self) -> None:
        self.owners: dict[str, set[str | None]] = {}  # the turns that have this version. None if no turn replaces it

    def add(self, entry: Json) -> None:
        for message in filter(is_stub, [entry.get("question", {}), entry.get("message", {})]):
            owner = entry.get("id", entry.get("turn")) if message["role"] == "assistant" else None
            self.owners.setdefault(message["stored"], set()).add(owner)
        for message in filter(is_stub, entry.get("earlier", ())):
            self.owners.setdefault(message["stored"], set()).add(None)

    def needed(self, log: Log) -> set[str]:
        current = {None, *log.turns} - replaced_turns(log)
        return {digest for digest, owners in self.owners.items() if not owners.isdisjoint(current)}

    def obsolete(self, log: Log, turn_id: str) -> set[str]:
        """Returns the versions of a turn that nothing needs any more."""
        return {digest for digest, owners in self.owners.items() if turn_id in owners} - self.needed(log)
