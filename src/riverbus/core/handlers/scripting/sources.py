"""Finds the text of a script, and reads its first line, such as `#!lua flags=no-writes`."""

from __future__ import annotations

from collections.abc import Callable

from riverbus.commands import Eval, ScriptLoad
from riverbus.core.delivery import cluster_query
from riverbus.core.model.known_scripts import KnownScripts
from riverbus.core.model.refusals import NO_SCRIPT
from riverbus.core.ports.interfaces import Script
from riverbus.core.sessions.session import Session
from riverbus.messages import ErrorReply

_FLAGS = frozenset({b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"})


def script_of(known: KnownScripts, command: Eval | ScriptLoad) -> Script | ErrorReply:
    digest = command.script.lower() if isinstance(command, Eval) and "sha" in command.command else None
    if (text := command.script if digest is None else known.get(digest)) is None:
        return NO_SCRIPT
    if isinstance(flags := _flags_of(text), ErrorReply):
        return flags
    if isinstance(command, ScriptLoad):
        return Script(text, b"", None)
    return Script(
        text, digest or known.learn(text), command, is_read_only=command.is_read_only or b"no-writes" in flags
    )


def fetch(session: Session, digests: list[bytes], done: Callable[[], None]) -> None:
    """Learns those of the scripts that other nodes know."""

    def on_answers(answers: list[bytes]) -> None:
        for answer in cluster_query.decode_answers(answers, cluster_query.Names):
            for script in answer.names:
                session.registry.scripts.learn(script)
        done()

    session.backend.ask_peers(cluster_query.encode(cluster_query.ScriptsOf(digests)), on_answers)


def _flags_of(script: bytes) -> frozenset[bytes] | ErrorReply:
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
