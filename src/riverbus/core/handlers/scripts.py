"""EVAL and related commands, and SCRIPT LOAD, EXISTS, FLUSH and KILL. scripting/ runs the scripts."""

from __future__ import annotations

from collections.abc import Callable

from riverbus.commands import Eval, ScriptExists, ScriptFlush, ScriptKill, ScriptLoad
from riverbus.core.delivery import cluster_query
from riverbus.core.handlers.reads import expect
from riverbus.core.handlers.scripting.batches import run_scripts
from riverbus.core.handlers.scripting.sources import fetch, flush_scripts
from riverbus.core.loop.steps import NOTHING
from riverbus.core.model.refusals import NO_SCRIPT_RUNS
from riverbus.core.sessions.session import Session
from riverbus.messages import OK, Reply


def evaluate(session: Session, command: Eval | ScriptLoad) -> Reply:
    return run_scripts(session, [command])


def exists(session: Session, command: ScriptExists) -> Reply:
    scripts = session.registry.scripts
    digests = [digest.lower() for digest in command.digests]

    def found() -> Reply:
        return [int(scripts.get(digest) is not None) for digest in digests]

    unknown = [digest for digest in digests if scripts.get(digest) is None]
    if not unknown:
        return found()
    answer = _answer_alone(session)
    fetch(session, unknown, lambda: answer(found()), answer)
    return NOTHING


def flush(session: Session, _: ScriptFlush) -> Reply:
    flush_scripts(session, _answer_alone(session))
    return NOTHING


def _answer_alone(session: Session) -> Callable[[Reply], None]:
    """Returns the function that answers the present command. The connection's later commands wait for that."""
    pending = expect(session, is_alone=True)
    return lambda reply: None if session.is_closed else pending.resolve(reply)


def kill(session: Session, _: ScriptKill) -> Reply:
    """A script that does not run here may run at its shard's leader."""
    if session.registry.stop_scripts():
        return OK
    pending = expect(session)

    def on_answers(answers: list[bytes]) -> None:
        if not session.is_closed:
            found = cluster_query.decode_answers(answers, cluster_query.Counts)
            pending.resolve(OK if any(each.counts == [1] for each in found) else NO_SCRIPT_RUNS)

    session.backend.ask_peers(cluster_query.encode(cluster_query.StopScripts()), on_answers)
    return NOTHING
