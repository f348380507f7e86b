"""Finds the calls in a script whose results it discards. Their commands can be pipelined: see sandbox.lua."""

from __future__ import annotations

import re

SOURCE_BYTES_MAX = 64 * 1024  # a larger script stays as it is, since this counts as its CPU time
_TOKEN = re.compile(
    rb"""(?:--)? \[(=*)\[ .*? \]\1\]  # a long string or comment
    | --[^\r\n]*
    | "(?:[^"\\]|\\.)*" | '(?:[^'\\]|\\.)*'
    | \w+(?:\.\w+)*                   # a keyword, a number, or a name with its fields
    | \S""",
    re.VERBOSE | re.DOTALL,
)
_NO_STATEMENT_AFTER = frozenset(
    b"and or not if elseif while until in return function = , ( [ { + - * / % ^ # < > . :".split()
)
_SUFFIX_STARTS = b".:[({\"'"


def wrap_statements(source: bytes, wrapper: bytes) -> bytes:
    """Turns each statement `f(...)` into `wrapper(f)(...)`, if f's name ends in "call". The source must compile."""
    if len(source) > SOURCE_BYTES_MAX:
        return source
    matches = [match for match in _TOKEN.finditer(source) if not match[0].startswith(b"--")]
    tokens = [*(match[0] for match in matches), b";"]  # the last also stands before the first
    opened: list[int] = []
    callees = []
    for at, token in enumerate(tokens):
        if token in (b"(", b"{"):
            opened.append(at)
        elif token in (b")", b"}"):
            callee = opened.pop() - 1
            is_whole = not opened and tokens[at + 1][0] not in _SUFFIX_STARTS
            if is_whole and tokens[callee].endswith(b"call") and tokens[callee - 1] not in _NO_STATEMENT_AFTER:
                callees.append(matches[callee])
    pieces, end = [], 0
    for match in callees:
        pieces += [source[end : match.start()], b"%s(%s)" % (wrapper, match[0])]
        end = match.end()
    return b"".join(pieces) + source[end:]
