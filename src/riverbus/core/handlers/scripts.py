"""EVAL and related commands, and SCRIPT LOAD, EXISTS, FLUSH and KILL. scripting/ runs the scripts."""

from __future__ import annotations

from riverbus.commands import Eval, ScriptExists, ScriptFlush, ScriptKill, ScriptLoad
from riverbus.core.delivery import cluster_query
from riverbus.core.handlers.reads import expect
from riverbus.core.handlers.scripting.batches import run_scripts
from riverbus.core.handlers.scripting.sources import fetch
from riverbus.core.loop.steps import NOTHING
from riverbus.core.model.refusals import NO_SCRIPT_RUNS
from riverbus.core.sessions.session import Session
from riverbus.messages import OK, Reply


def evaluate(session: Session, command: Eval | ScriptLoad) -> Reply:
    return run_scripts(session, [command])


def exists(session: Session, command: ScriptExists) -> Reply:
    scripts = session.registry.scripts
    digests = [digest.lower() for digest in command.digests]
    pending = expect(session)

    def answer() -> None:
        if not session.is_closed:
            pending.resolve([int(scripts.get(digest) is not None) for digest in digests])

    unknown = [digest for digest in digests if scripts.get(digest) is None]
    if unknown:
        fetch(session, unknown, answer)
    else:
        answer()
    return NOTHING


def flush(session: Session, _: ScriptFlush) -> Reply:
    session.registry.scripts.clear()
    pending = expect(session)
    session.backend.ask_peers(
        cluster_query.encode(cluster_query.ForgetScripts()),
        lambda _: None if session.is_closed else pending.resolve(OK),
    )
    return NOTHING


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
