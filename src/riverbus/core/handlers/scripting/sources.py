"""Finds, loads and flushes the source code of scripts, and applies the flags that scripts and functions declare.

`KnownScripts.get` and `script_of` answer immediately from what this node already knows. The functions that fetch, load
or flush scripts first wait for a read index, because the script table of the local replica may be out of date.
"""

from __future__ import annotations

from collections.abc import Callable

from riverbus.commands import Eval, ScriptLoad, ScriptsClear, ScriptStore
from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.replies import error_reply
from riverbus.core.loop.steps import Task
from riverbus.core.model.declarations import ALLOW_OOM, NO_CLUSTER, NO_WRITES, flags_of
from riverbus.core.model.known_scripts import SCRIPTS_SHARD, TOO_MANY_LOADED, script_digest
from riverbus.core.model.libraries import LoadedFunction
from riverbus.core.model.refusals import NO_FUNCTION, NO_SCRIPT
from riverbus.core.ports.interfaces import Script
from riverbus.core.ports.writes import Result, submit_one
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.messages import OK, BusError, DiskFull, ErrorReply, Reply

Fail = Callable[[ErrorReply], object]

_STEP_US = 20
_MAY_WRITE = ErrorReply("ERR Can not execute a script with write flag using *_ro command.")
_NEEDS_ONE_SHARD = ErrorReply("ERR Can not run script on cluster, 'no-cluster' flag is set.")


def script_of(registry: Registry, command: Eval | ScriptLoad) -> Script | ErrorReply:
    """Returns the script that a command has or names, or an error if it is unknown or its first line is wrong."""
    known = registry.scripts
    if isinstance(command, Eval) and command.is_function:
        return call_of(registry, known.loaded().libraries.functions.get(command.script.lower()), command)
    digest = command.script.lower() if isinstance(command, Eval) and "sha" in command.command else None
    text = command.script if digest is None else known.get(digest)
    if text is None:
        return NO_SCRIPT
    flags = flags_of(text)
    if isinstance(flags, ErrorReply):
        return flags
    if isinstance(command, ScriptLoad):
        return Script(text, b"", None)
    script = Script(text, digest or known.learn(text), command, is_read_only=command.is_read_only)
    return _with_flags(registry, script, flags) if text.startswith(b"#!") else script


def call_of(registry: Registry, function: LoadedFunction | None, command: Eval) -> Script | ErrorReply:
    """Returns the script for an FCALL, or an error if there is no such function or its flags forbid the call."""
    if function is None:
        return NO_FUNCTION
    script = Script(function.code, function.stamp, command, is_library=True, function=function)
    script.is_read_only = command.is_read_only
    return _with_flags(registry, script, function.flags)


def _with_flags(registry: Registry, script: Script, flags: frozenset[bytes]) -> Script | ErrorReply:
    """Applies the flags that a script or a function declares, or returns the error if they forbid the call."""
    if NO_CLUSTER in flags and len(registry.backend.view.shards) > 1:
        return _NEEDS_ONE_SHARD
    if script.is_read_only and NO_WRITES not in flags:
        return _MAY_WRITE
    script.is_read_only = NO_WRITES in flags
    script.allows_oom = ALLOW_OOM in flags
    return script


def fetch(session: Session, digests: list[bytes], done: Callable[[], None], fail: Fail) -> None:
    """Gets the sources of these digests from the loaded scripts or from other nodes, and then calls `done`."""
    known = session.registry.scripts

    def ask() -> None:
        if unknown := [digest for digest in digests if known.get(digest) is None]:
            session.backend.ask_peers(cluster_query.encode(cluster_query.ScriptsOf(unknown)), on_answers)
        else:
            done()

    def on_answers(answers: list[bytes]) -> None:
        decoded = cluster_query.decode_answers(answers, cluster_query.Names)
        for script in dict.fromkeys(script for answer in decoded for script in answer.names):
            known.learn(script)
        done()

    _after_read_index(session, ask, fail)


def load_script(session: Session, script: bytes, answer: Callable[[Reply], None]) -> None:
    """Keeps a script that has compiled until SCRIPT FLUSH, and answers with its digest."""
    known = session.registry.scripts
    digest = script_digest(script)

    def store() -> None:
        loaded = known.loaded()
        if digest in loaded.sources:
            answer(digest)
        elif known.has_room(digest, script):
            submit_one(session.backend, SCRIPTS_SHARD, ScriptStore(script, loaded.flushes), on_stored)
        else:
            hold()

    def on_stored(result: Result) -> None:
        if isinstance(result, DiskFull):
            hold()  # the script may be what frees the disk
        else:
            answer(_reply_of(result))

    def hold() -> None:
        if known.has_room(digest, script):
            _hold_everywhere(session, script, lambda: answer(digest))
        else:
            answer(TOO_MANY_LOADED)

    _after_read_index(session, store, answer)


def flush_scripts(session: Session, answer: Callable[[Reply], None]) -> None:
    """Removes all scripts. The nodes in reach are notified before the answer, because their replicas may lag."""

    def clear() -> None:
        submit_one(session.backend, SCRIPTS_SHARD, ScriptsClear(), on_cleared)

    def on_cleared(result: Result) -> None:
        if isinstance(result, int):
            forget_everywhere(result)
        else:
            answer(_reply_of(result))

    def forget_everywhere(flushes: int) -> None:
        session.registry.scripts.on_flush(flushes)
        session.backend.ask_peers(cluster_query.encode(cluster_query.ForgetScripts(flushes)), lambda _: answer(OK))

    _after_read_index(session, clear, answer)


def _hold_everywhere(session: Session, script: bytes, done: Callable[[], None]) -> None:
    """Keeps a script in the memory of all nodes in reach, outside the log, and then calls `done`."""
    flushes = session.registry.scripts.held().flushes
    session.registry.scripts.hold(script, flushes)
    session.backend.ask_peers(cluster_query.encode(cluster_query.LearnScript(script, flushes)), lambda _: done())


def _after_read_index(session: Session, go_on: Callable[[], None], fail: Fail) -> None:
    """Waits for a read index of the scripts' shard, and then calls `go_on`, or `fail` with the error.

    Both are called from the run queue, because a read index passes while an entry is being applied.
    """

    def task(error: BusError | None) -> Task[None]:
        if error is None:
            go_on()
        else:
            fail(error_reply(error))
        yield _STEP_US

    session.backend.await_read_index([SCRIPTS_SHARD], lambda error: session.registry.spawn(task(error)))


def _reply_of(result: Result) -> Reply:
    return error_reply(result) if isinstance(result, BusError) else result
