"""EVAL and related commands, and SCRIPT LOAD, EXISTS, FLUSH and KILL. scripting/ runs the scripts."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from riverbus import limits
from riverbus.commands import (
    Command,
    Eval,
    Order,
    Publish,
    ScriptCall,
    ScriptExists,
    ScriptFlush,
    ScriptKill,
    ScriptLoad,
)
from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.replies import PendingReply
from riverbus.core.handlers.reads import expect
from riverbus.core.handlers.scripting.jobs import Job
from riverbus.core.handlers.scripting.queue import ScriptQueue
from riverbus.core.handlers.scripting.sources import fetch, flush_scripts, script_of
from riverbus.core.loop.steps import NOTHING
from riverbus.core.model.levels import DRAFTS
from riverbus.core.model.refusals import NO_INTERPRETER, NO_SCRIPT_RUNS
from riverbus.core.sessions.client_memory import command_bytes
from riverbus.core.sessions.session import Session
from riverbus.messages import OK, ErrorReply, Reply

SCRIPTS = (Eval, ScriptLoad)  # the commands that need the interpreter
_FREE = Order.FREE  # an enum lookup takes as long as a call
_new = tuple.__new__  # makes a named tuple in half the time


def evaluate(session: Session, command: Eval | ScriptLoad) -> Reply:
    """Handles EVAL, its related commands, and SCRIPT LOAD."""
    if session.registry.interpreter is None:
        return NO_INTERPRETER
    pipeline = session.pipeline
    job = Job((command,), None, PendingReply(pipeline, _FREE), command_bytes(command))
    if type(command) is Eval and session.backend.view.level >= DRAFTS and job.size <= limits.DRAFT_BYTES:
        _address(session, job, command)
    queue = pipeline.execution if isinstance(pipeline.execution, ScriptQueue) else ScriptQueue(session)
    queue.add(job)
    return NOTHING


def exec_with_scripts(session: Session, queued: Sequence[Command], watched: Mapping[bytes, int]) -> Reply:
    """Runs the commands of a transaction that has scripts, as if they were all one script."""
    if session.registry.interpreter is None:
        return NO_INTERPRETER
    singles: list[Command] = []
    for command in queued:
        if isinstance(command, Publish):  # pipelined publishes are one command
            singles += [command._replace(payloads=[payload]) for payload in command.payloads]
        else:
            singles.append(command)
    size = sum(map(command_bytes, singles))
    ScriptQueue(session).add(Job(singles, watched, PendingReply(session.pipeline, _FREE), size))
    return NOTHING


def _address(session: Session, job: Job, command: Eval) -> None:
    """Prepares a job for the leader of its shard, if its script is known, may write, and has the keys of one shard."""
    backend = session.backend
    script = script_of(session.registry.scripts, command)
    if isinstance(script, ErrorReply) or script.is_read_only:
        return
    shards = {0} if len(backend.view.shards) == 1 else set(map(backend.shard_of, command.keys))
    if len(shards) == 1:
        [job.shard] = shards
        job.source = script.text
        sent_source = script.text if command.command == "eval" else None
        job.call = _new(ScriptCall, (script.digest, sent_source, command.keys, command.arguments))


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
