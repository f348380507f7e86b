"""Handles EVAL, FCALL and their variants, and the SCRIPT and FUNCTION subcommands. scripting/ runs the scripts."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import chain, islice

from riverbus.commands import (
    Command,
    Eval,
    Exec,
    FunctionDelete,
    FunctionKill,
    FunctionLoad,
    FunctionRestore,
    LibraryCommand,
    Publish,
    ScriptExists,
    ScriptFlush,
    ScriptKill,
    ScriptLoad,
)
from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.awaiting import awaiting
from riverbus.core.delivery.replies import error_reply
from riverbus.core.handlers.reads import expect
from riverbus.core.handlers.scripting.libraries import LibrariesDraft
from riverbus.core.handlers.scripting.queue import ScriptQueue
from riverbus.core.handlers.scripting.sequence import CommandSequence
from riverbus.core.handlers.scripting.sources import fetch, flush_scripts
from riverbus.core.loop.permits import Permit
from riverbus.core.loop.steps import NOTHING, Steps, Task, slices
from riverbus.core.model.known_scripts import SCRIPTS_SHARD
from riverbus.core.model.refusals import NO_INTERPRETER, NO_SCRIPT_RUNS
from riverbus.core.ports.interfaces import ScriptAborted
from riverbus.core.ports.writes import submit_one
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.limits import SEQUENCE_COMMANDS_MAX
from riverbus.messages import OK, BusError, ErrorReply, Reply

SCRIPTS = (Eval, ScriptLoad, FunctionLoad, FunctionRestore, FunctionDelete)  # a transaction with one runs as a job
_KILL_TRIES, _KILL_PAUSE_S = 40, 0.05  # together longer than a script waits for its draft and runs there


def evaluate(session: Session, command: Eval | ScriptLoad) -> Reply:
    """Handles EVAL, its related commands, and SCRIPT LOAD."""
    if session.registry.interpreter is None:
        return NO_INTERPRETER
    job = _new_job(session, command)
    if type(command) is ScriptLoad:
        ScriptQueue(session).add(job)
    else:
        CommandSequence.start_all(session.registry, [job])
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
    job = _new_job(session, Exec())
    job.queued, job.watched = singles, watched
    job.count_as_slow("transaction")
    ScriptQueue(session).add(job)
    return NOTHING


def _new_job(session: Session, command: Command) -> CommandSequence:
    job = CommandSequence(session, command, session.pipeline.command_name, ())
    job.is_muted = session.pipeline.is_muted
    return job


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


def manage_libraries(session: Session, command: LibraryCommand) -> Reply:
    """Handles the subcommands of FUNCTION but KILL."""
    answer = _answer_alone(session)
    permit = Permit(session.registry.scripting.large)

    def task() -> Task[None]:
        try:
            answer((yield from _on_libraries(session, command, permit)))
        except ScriptAborted as aborted:
            answer(aborted.error)
        finally:
            permit.release()

    session.registry.spawn(task())
    return NOTHING


def _on_libraries(session: Session, command: LibraryCommand, permit: Permit) -> Steps:
    """Carries out a subcommand of FUNCTION, logs its change if it has one, and returns its reply."""
    registry, backend = session.registry, session.backend

    def await_read_index() -> Task[ErrorReply | None]:
        error = yield from awaiting(registry, partial(backend.await_read_index, [SCRIPTS_SHARD]))
        return None if error is None else error_reply(error)

    draft = LibrariesDraft(registry, permit, await_read_index)
    reply = yield from draft.carry_out(command)
    if session.is_closed:
        return None
    if (denial := session.refusal_of(command)) is not None:  # the user's rights may have changed meanwhile
        return denial
    if not draft.changes:
        return reply
    [change] = draft.changes
    result = yield from awaiting(registry, partial(submit_one, backend, SCRIPTS_SHARD, change))
    if isinstance(result, BusError):
        return error_reply(result)
    return result if isinstance(result, ErrorReply) else reply


def _answer_alone(session: Session) -> Callable[[Reply], None]:
    """Returns the function that answers the present command. The connection's later commands wait for that."""
    pending = expect(session, is_alone=True)
    return lambda reply: None if session.is_closed else pending.resolve(reply)


def kill(session: Session, command: ScriptKill | FunctionKill) -> Reply:
    """Aborts a script, or a function, that runs here, or else at another node."""
    functions = type(command) is FunctionKill
    if session.registry.stop_scripts(functions):
        return OK
    pending = expect(session)

    def search() -> Task[None]:
        has_killed = yield from _kill_anywhere(session, functions)
        if not session.is_closed:
            pending.resolve(OK if has_killed else NO_SCRIPT_RUNS)

    session.registry.spawn(search())
    return NOTHING


def _kill_anywhere(killer: Session, functions: bool) -> Task[bool]:
    """Stops a running script, or function, on any node, and returns whether there was one.

    It tries again while a script of this node's clients is still under way.

    Such a script runs nowhere on its way to the leader, on its way back, and between two attempts.
    """
    registry, backend = killer.registry, killer.backend
    question = cluster_query.encode(cluster_query.StopFunctions() if functions else cluster_query.StopScripts())
    first_scripts = yield from _first_scripts(registry)
    for _ in range(_KILL_TRIES):
        answers = yield from awaiting(registry, partial(backend.ask_peers, question))
        found = cluster_query.decode_answers(answers, cluster_query.Counts)
        if any(each.counts == [1] for each in found) or registry.stop_scripts(functions):
            return True
        is_under_way = any(_first_script(session) is script for session, script in first_scripts)
        if killer.is_closed or not is_under_way:
            break
        yield from awaiting(
            registry, lambda go_on: backend.schedule(backend.time() + _KILL_PAUSE_S, partial(go_on, None))
        )
        if registry.stop_scripts(functions):
            return True
    return False


def _first_scripts(registry: Registry) -> Task[list[tuple[Session, Command]]]:
    """Finds the first unanswered script of each connection."""
    found = []
    for sessions in slices(list(registry.by_id.values())):
        found += [(each, script) for each in sessions if (script := _first_script(each)) is not None]
        yield len(sessions)
    return found


def _first_script(session: Session) -> Command | None:
    """Returns the first script of a connection's slow path or sequence, or None."""
    if session.is_closed:
        return None
    pipeline = session.pipeline
    if isinstance(pipeline.execution, ScriptQueue):
        return next((job.command for job in pipeline.execution.jobs), None)
    if pipeline.sequence is None:
        return None
    upcoming = chain([pipeline.sequence.command], islice(pipeline.backlog, SEQUENCE_COMMANDS_MAX))
    return next((command for command in upcoming if type(command) is Eval), None)
