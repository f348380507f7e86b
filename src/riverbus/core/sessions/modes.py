"""What a connection's state does to its commands: it refuses them, queues them for EXEC, or mutes their replies.

A command is refused if the client is not logged in, lacks the right, or is a RESP2 subscriber. MULTI queues commands,
and CLIENT REPLY mutes replies. pipeline.py calls these functions only for a connection that is in one of those states.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus.commands import Answered, ClientReply, Command, Facts, Publish, Reset, name_of
from riverbus.core.model.refusals import NO_AUTH, subscriber_refusal
from riverbus.core.sessions.inflight import command_bytes
from riverbus.core.sessions.transaction import refuse
from riverbus.messages import ErrorReply, Reply, Several

if TYPE_CHECKING:
    from riverbus.core.sessions.pipeline import Pipeline
    from riverbus.core.sessions.session import Session


def reply_by_state(session: Session, command: Command, facts: Facts) -> Reply | None:
    """The reply if the command is refused, or queued by MULTI. None if it is to be carried out."""
    transaction = session.transaction
    session.last_command = name_of(command)
    if (refusal := _refusal(session, command, facts)) is not None:
        session.pipeline.command_name = ""
        return refuse(session, command, refusal)
    if transaction is not None and not facts.is_immediate:
        return transaction.queue(command, command_bytes(command))
    return None


def _refusal(session: Session, command: Command, facts: Facts) -> ErrorReply | None:
    """Why the session may not run the command now. The checks are in Redis' order."""
    if type(command) is Answered and not command.command:
        return None  # not a valid command: the parser's error comes before any check of state
    if not session.is_authenticated and not (facts.needs_no_auth or _is_bad_log_in(command)):
        return NO_AUTH
    if session.rights is not None and (denial := session.rights.denial(command)) is not None:
        context = "toplevel" if session.transaction is None else "multi"
        session.on_denied(denial, context)
        return denial.reply(session.user)
    if session.protocol == 2 and session.is_subscriber and not facts.is_for_subscribers:
        return subscriber_refusal(name_of(command))
    return None


def _is_bad_log_in(command: Command) -> bool:
    """HELLO or AUTH in a form that the protocol has refused already."""
    return type(command) is Answered and command.command in ("hello", "auth")


def answer_by_mode(pipeline: Pipeline, reply: Reply) -> None:
    """Answers a command that is refused or queued by MULTI, as far as CLIENT REPLY allows."""
    if pipeline.reply_mode == "on":
        pipeline.answer(reply)
    elif pipeline.reply_mode == "skip":
        pipeline.reply_mode = "on"
        pipeline.update_plain()
        if type(reply) is Several and len(reply.replies) > 1:
            pipeline.answer(Several(reply.replies[1:]))


def run_muted(pipeline: Pipeline, facts: Facts, command: Command) -> None:
    """Carries a command out under CLIENT REPLY OFF, or under SKIP, which mutes one reply."""
    if isinstance(command, ClientReply | Reset):
        pipeline.run(facts, command)  # both turn replies on again before they answer
        return
    is_skip = pipeline.reply_mode == "skip"
    rest: Publish | None = None
    if is_skip and isinstance(command, Publish) and len(command.payloads) > 1:
        rest = command._replace(payloads=command.payloads[1:])
        command = command._replace(payloads=command.payloads[:1])
    pipeline.is_muted = True
    pipeline.run(facts, command)
    pipeline.is_muted = False
    if is_skip:
        pipeline.reply_mode = "on"
        pipeline.update_plain()
    if rest is not None:
        pipeline.run(facts, rest)
