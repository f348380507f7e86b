"""Scripts of `story.py` that a leader has run on a draft. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus.commands import (
    Del,
    Increase,
    Publish,
    ScriptAnswers,
    ScriptCall,
    ScriptCalls,
    SetString,
    Transaction,
    XAdd,
)
from riverbus.commands.fields import encode_fields
from riverbus.messages import PUBLISH

FIRST_INDEX = 381  # of these entries in the story
_EFFECTS = (
    Increase(b"drafted", 1),
    SetString(b"drafted:gone", b"no number"),
    Increase(b"drafted:gone", 1),  # it fails, and the others take effect
    Del((b"drafted:gone",)),
    XAdd(b"drafted:stream", encode_fields([b"f", b"v"])),
    Publish(b"drafted:stream", PUBLISH, [b"news"], "receivers"),
)
ANSWERS = (
    ScriptAnswers((b":1\r\n", b"-ERR no\r\n"), 2, "again", (b"reserved",)),
    ScriptAnswers((), 0, "with source", ()),
    ScriptAnswers((), 0, "slow path", ()),
    ScriptAnswers((), 0, "stay", ()),
)
_CALLS = ScriptCall(b"a" * 40, b"return 1", (b"key",), (b"\xff", b"")), ScriptCall(b"b" * 40, None, (), ())

DRAFTED_SCRIPTS = (
    [Transaction((), _EFFECTS, drafted_for=FIRST_INDEX), *ANSWERS],
    [Transaction((), _EFFECTS, drafted_for=FIRST_INDEX), ANSWERS[0]],  # at another index, it does nothing
    ScriptCalls(_CALLS, "ann", (7, 9, bytes(range(16))), 3, 5, (b"awaited",)),
)
