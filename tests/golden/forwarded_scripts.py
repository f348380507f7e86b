"""Forwarded scripts in `story.py`. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus.commands import ScriptReplies, SetString, Transaction
from riverbus.messages.peer import ScriptOutcome, ScriptRequest

_REPLIES = ScriptReplies(((2**64 - 1, 7, (b":1\r\n", b"-ERR no\r\n")), (5, 1, (b"$-1\r\n",))))

ENTRIES_OF_FORWARDED_SCRIPTS = (Transaction((), (SetString(b"by a forwarded script", b"1"), _REPLIES)),)
FRAMES_OF_FORWARDED_SCRIPTS = (
    ScriptRequest(1, 5, 2**64 - 1, 7, 6, b"request"),
    ScriptOutcome(1, 2**64 - 1, 7, b"outcome"),
)
