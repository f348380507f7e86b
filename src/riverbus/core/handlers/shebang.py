"""The first line of a script, such as `#!lua flags=no-writes`: https://redis.io/docs/latest/develop/programmability/"""

from __future__ import annotations

from riverbus.messages import ErrorReply

_FLAGS = frozenset({b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"})


def flags_of(script: bytes) -> frozenset[bytes] | ErrorReply:
    """The flags that the script declares, or the error that refuses it."""
    if not script.startswith(b"#!"):
        return frozenset()
    line, end, _ = script.partition(b"\n")
    if not end:
        return ErrorReply("ERR Invalid script shebang")
    engine, *options = line.split()
    if engine != b"#!lua":
        return _refusal("Unexpected engine in script shebang", engine)
    flags: set[bytes] = set()
    for option in options:
        name, is_set, value = option.partition(b"=")
        if name != b"flags" or not is_set:
            return _refusal("Unknown lua shebang option", option)
        for flag in value.split(b",") if value else []:
            if flag not in _FLAGS:
                return _refusal("Unexpected flag in script shebang", flag)
            flags.add(flag)
    return frozenset(flags)


def _refusal(text: str, word: bytes) -> ErrorReply:
    return ErrorReply(f"ERR {text}: {word.decode('utf-8', 'surrogateescape')}")
