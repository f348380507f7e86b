"""Defines the errors for writes that find no room in memory, on disk, in a table, or within their app's `storage`."""

from __future__ import annotations

import re
from enum import StrEnum
from typing import NamedTuple

from riverbus.messages import OF_APP as OF_APP
from riverbus.messages import ErrorReply

OUT_OF_MEMORY = ErrorReply("OOM command not allowed when used memory > 'limits.retained'.")
STORED_FULL = ErrorReply("OOM command not allowed when the history on disk > 'limits.stored'.")
TOO_MANY_KEYS = ErrorReply(
    "OOM the idempotency keys of recent publishes fill their memory: nothing was published, try again when some expire"
)
TOO_MANY_PRODUCERS = ErrorReply("ERR too many producers within the idempotency window: reuse their names")


class Lack(StrEnum):
    """The limit that a write has met."""

    MEMORY = "memory"
    DISK = "disk"
    STORAGE = "storage"
    IDEMPOTENCY_KEYS = "idempotency_keys"
    PRODUCERS = "producers"
    REVOCATIONS = "revocations"


_LACKS = {
    Lack.MEMORY: "has used up its share of the cluster's memory (limits.retained)",
    Lack.DISK: "has used up its share of the cluster's disk (limits.stored)",
    Lack.STORAGE: "has reached its own limit for stored data (storage)",
    Lack.IDEMPOTENCY_KEYS: (
        "has used up its share of the idempotency keys (limits.retained): nothing was published, try again when some "
        "expire"
    ),
    Lack.PRODUCERS: "has used up its share of the producers in the idempotency window (limits.retained): reuse names",
    Lack.REVOCATIONS: "has used up its share of the revocations (limits.retained): change the app's secret",
}
_OUTSIDE_APPS = {Lack.DISK: STORED_FULL, Lack.IDEMPOTENCY_KEYS: TOO_MANY_KEYS, Lack.PRODUCERS: TOO_MANY_PRODUCERS}


class Shortage(NamedTuple):
    """Why a write was refused, and to which app. The app is empty for a name outside the apps."""

    app_id: str
    lack: Lack

    @property
    def reply(self) -> ErrorReply:
        if self.app_id:
            return ErrorReply(f"{OF_APP}{self.app_id} {_LACKS[self.lack]}")
        return _OUTSIDE_APPS.get(self.lack, OUT_OF_MEMORY)


def is_out_of_memory(error: ErrorReply) -> bool:
    """True if a write was refused because the shard's memory is full, so that evicting keys may help."""
    return error == OUT_OF_MEMORY or (error.text.startswith(OF_APP) and error.text.endswith(_LACKS[Lack.MEMORY]))


_OF_NO_APP = {
    Shortage("", lack).reply.text.removeprefix("OOM "): Shortage("", lack)
    for lack in (Lack.MEMORY, Lack.DISK, Lack.IDEMPOTENCY_KEYS)
}
_APP = re.compile(r"\bapp (\S+) $")


def shortage_in(text: str) -> Shortage | None:
    """Returns the shortage that an error's text reports. EXEC, scripts and HTTP put other words around it."""
    for lack, words in _LACKS.items():
        before, found, _ = text.partition(words)
        if found and (app := _APP.search(before)):
            return Shortage(app[1], lack)
    return next((shortage for words, shortage in _OF_NO_APP.items() if words in text), None)
