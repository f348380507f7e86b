"""The entries and frames that level 13 adds to `story.py`.

Once this level is released, never change them: its stored set was made of them.
"""

from __future__ import annotations

from riverbus.commands import (
    Exec,
    GetString,
    Increase,
    LevelSet,
    ListKeys,
    Multi,
    Publish,
    ScriptAnswers,
    ScriptCall,
    ScriptCalls,
    Time,
    Transaction,
)
from riverbus.messages import PUBLISH
from riverbus.messages.peer import AskPromise, AskReadIndex, FlushTime, Promised, ReadIndexAnswer, ReleasePromise

_WRITES = Increase(b"sequenced", 1), Publish(b"sequenced:room", PUBLISH, [b"one", b"two"], "receivers")
_STEPS = (
    Multi(),
    *_WRITES,
    Exec(),
    GetString(b"sequenced"),
    None,
    ScriptCall(b"a" * 40, b"return 1", (b"key",), (b"\xff",), 3, True),
    Time(),
    ListKeys("dbsize", 3),
)
SEQUENCE = ScriptCalls(_STEPS, "ann", (7, 9, bytes(range(16))), 3, 0, (b"awaited",), is_mixed=True)
_ANSWERS = ScriptAnswers((b"", b":1\r\n", b"", b"", b"$1\r\n1\r\n", b""), 2, "slow path", ())

FRAMES_OF_13 = (
    AskPromise(1, 5, 123_456),
    Promised(1, 5, 123_456),
    ReleasePromise(1, 5, 123_456),
    AskReadIndex(1, bytes(range(8))),
    ReadIndexAnswer(1, 5, bytes(range(8)), 100),
    FlushTime(3000),
)


def entries_of_13(first_index):
    return LevelSet(13), SEQUENCE, [Transaction((), _WRITES, drafted_for=first_index + 2), _ANSWERS]
