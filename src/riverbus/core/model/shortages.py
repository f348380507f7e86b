"""Defines the errors for writes that find no room in memory, on disk, or within their app's `storage`."""

from __future__ import annotations

import re
from enum import StrEnum
from typing import NamedTuple

from riverbus.messages import OF_APP as OF_APP
from riverbus.messages import ErrorReply

OUT_OF_MEMORY = ErrorReply("OOM command not allowed when used memory > 'limits.retained'.")
STORED_FULL = ErrorReply("OOM command not allowed when the history on disk > 'limits.stored'.")


class Lack(StrEnum):
    """The limit that a write has met."""

    MEMORY = "memory"
    DISK = "disk"
    STORAGE = "storage"


_LACKS = {
    Lack.MEMORY: "has used up its share of the cluster's memory (limits.retained)",
    Lack.DISK: "has used up its share of the cluster's disk (limits.stored)",
    Lack.STORAGE: "has reached its own limit for stored data (storage)",
}


class Shortage(NamedTuple):
    """Why a write was refused, and to which app. The app is empty for a name outside the apps."""

    app_id: str
    lack: Lack

    @property
    def reply(self) -> ErrorReply:
        if self.app_id:
            return ErrorReply(f"{OF_APP}{self.app_id} {_LACKS[self.lack]}")
        return STORED_FULL if self.lack is Lack.DISK else OUT_OF_MEMORY


def is_out_of_memory(error: ErrorReply) -> bool:
    """True if a write was refused because the shard's memory is full, so that evicting keys may help."""
    return error == OUT_OF_MEMORY or (error.text.startswith(OF_APP) and error.text.endswith(_LACKS[Lack.MEMORY]))


_OF_NO_APP = {it.reply.text.removeprefix("OOM "): it for it in (Shortage("", Lack.MEMORY), Shortage("", Lack.DISK))}
_APP = re.compile(r"\bapp (\S+) $")


def shortage_in(text: str) -> Shortage | None:
    """Returns the shortage that an error's text reports. EXEC, scripts and HTTP put other words around it."""
    for lack, words in _LACKS.items():
        before, found, _ = text.partition(words)
        if found and (app := _APP.search(before)):
            return Shortage(app[1], lack)
    return next((shortage for words, shortage in _OF_NO_APP.items() if words in text), None)
