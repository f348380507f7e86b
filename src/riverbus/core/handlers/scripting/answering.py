"""Converts a leader's answers to a command sequence (sequence.py) into replies for the client.

This module also updates the command statistics, so that a command counts the same whether or not it ran in a sequence.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from riverbus._native import size_of
from riverbus.commands import (
    FACTS,
    Answered,
    Command,
    Eval,
    Exec,
    Multi,
    Order,
    Publish,
    ScriptAnswers,
    ScriptCall,
    XAdd,
    count_of,
    name_of,
)
from riverbus.commands.scripts import Step
from riverbus.core.consensus.route import TOO_FAR_BEHIND
from riverbus.core.delivery.replies import error_reply
from riverbus.core.handlers.scripting.gathering import GatheredPipeline
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.transaction import QUEUED
from riverbus.core.state.scripts import CompletedAnswers
from riverbus.messages import OK, BusError, Encoded, ErrorReply, NotAccepted

_NO_ANSWER = NotAccepted("the shard's leader did not answer in time; retry is safe")
_NEED_FINISHING = frozenset((type(None), Multi, Publish, XAdd))  # types of steps
_ERROR = b"-"
_NULLS = b"$-1", b"_"


def may_write(step: Step) -> bool:
    """True if a step may change the shard."""
    if isinstance(step, ScriptCall):
        return not step.is_read_only
    return step is not None and FACTS[type(step)].order is Order.WRITE


def encode_reads(session: Session, answers: CompletedAnswers) -> ScriptAnswers:
    """Returns the answers with an encoded reply in place of each deferred read."""
    logged, read_replies = answers
    encode = session.encoder.encode
    replies = [it if isinstance(it, bytes) else encode(read_replies[it.number]) for it in logged.replies]
    return ScriptAnswers(tuple(replies), logged.messages, logged.verdict, logged.reserved)


def replies_of_failure(session: Session, steps: Sequence[Step], error: BusError) -> list[bytes]:
    """Returns a reply to each step of a sequence that has failed as a whole, in the form of `ScriptAnswers`.

    A read has had no effect, whatever became of the writes. It can't be repeated here, because it might see later ones.
    """
    to_write = session.encoder.encode(error_reply(error))
    to_read = session.encoder.encode(error_reply(_error_of_reads(error)))
    replies: list[bytes] = []
    multi_at = None
    for at, step in enumerate(steps):
        if step is None:
            replies.append(b"")
        elif multi_at is None:
            replies.append(to_write * count_of(step) if may_write(step) else to_read)
        else:
            replies.append(b"")
            if may_write(step):
                replies[multi_at] = to_write
        if isinstance(step, Multi | Exec):
            multi_at = at if type(step) is Multi else None
    return replies


def _error_of_reads(error: BusError) -> BusError:
    """Returns the error for the reads of a sequence that has failed with this one."""
    if error.reason == TOO_FAR_BEHIND:
        return NotAccepted(f"{TOO_FAR_BEHIND}; retry is safe")
    return error if type(error) is NotAccepted else _NO_ANSWER


def count_error(session: Session, name: str, data: bytes, times: int = 1) -> ErrorReply:
    """Counts the encoded error that a command has got, and returns it."""
    text, _, _ = data[1:].partition(b"\r\n")
    error = ErrorReply(text.decode(errors="surrogateescape"))
    session.counters.count_failure(name, error, times)
    return error


class PipelineReplies:
    """The replies to the first commands of a sequence. To make it counts these commands."""

    def __init__(self, session: Session, gathered: GatheredPipeline, answers: Sequence[bytes], usec: float) -> None:
        self.replies = list(answers)
        self.messages = 0  # that commands outside of scripts have published
        self._session = session
        self._gathered = gathered
        self._at_node: list[int] = []  # the positions of the commands that have yet to run
        self._names: list[str] = []  # of the commands that have run
        self._aborted_until = 0  # the position of the EXEC of a transaction that has failed
        self._finish_all()
        self._count(usec)

    def rest_at_node(self) -> list[Command]:
        """Returns the commands that run at this node, between the known replies. Empty if there are none."""
        if not self._at_node:
            return []
        rest: list[Command] = []
        start = 0
        for at in self._at_node:
            rest += Answered(Encoded(b"".join(self.replies[start:at]))), self._gathered.commands[at]
            start = at + 1
        return [*rest, Answered(Encoded(b"".join(self.replies[start:])))]

    def _finish_all(self) -> None:
        """Adds to the replies what only this node knows, and counts their errors."""
        gathered = self._gathered
        for at, (data, command, step) in enumerate(zip(self.replies, gathered.commands, gathered.steps, strict=False)):
            if at < self._aborted_until:
                continue
            name = FACTS[type(command)].name
            if not isinstance(name, str):
                name = name(command)
            if type(step) in _NEED_FINISHING:
                self._finish(at, command, name)
                continue
            self._names.append(name)
            if data.startswith(_ERROR):
                count_error(self._session, name, data)

    def _finish(self, at: int, command: Command, name: str) -> None:
        if at in self._gathered.known:
            self._finish_known(at, command, name)
        elif type(command) is Answered and not command.command:  # an `Execution` would not count it
            self._finish_invalid(at, command, name)
        elif self._gathered.steps[at] is None:
            self._at_node.append(at)
        elif type(command) is Multi:
            self._finish_multi(at)
        else:
            self._finish_append(at, command, name)

    def _finish_known(self, at: int, command: Command, name: str) -> None:
        session = self._session
        reply = self._gathered.known[at]
        self.replies[at] = session.encoder.encode(reply) * count_of(command)
        denial = self._gathered.denials.get(at)
        if type(reply) is ErrorReply:
            session.counters.count_failure(name if denial is None else "", reply, count_of(command))
            session.note_error(command, reply)
        if denial is None:
            self._names.append(name)
            return
        session.last_command = name
        session.on_denied(denial, "toplevel")
        session.counters.count_rejection(command)

    def _finish_invalid(self, at: int, command: Answered, name: str) -> None:
        data = self.replies[at] = self._session.encoder.encode(command.reply)
        self._names.append(name)
        if data.startswith(_ERROR):
            self._session.note_error(command, count_error(self._session, name, data))

    def _finish_multi(self, at: int) -> None:
        """Gives MULTI all output up to the first item of EXEC's reply, or up to its end if that is an error."""
        commands = self._gathered.commands
        end = at + 1
        count = 0
        while type(commands[end]) is not Exec:
            count += count_of(commands[end])
            end += 1
        error = self.replies[at]
        if error:
            count_error(self._session, "exec", error)
            self._aborted_until = end
        encode = self._session.encoder.encode
        self.replies[at] = encode(OK) + encode(QUEUED) * count + (error or b"*%d\r\n" % count)
        self._names.append("multi")

    def _finish_append(self, at: int, command: Any, name: str) -> None:
        """Counts the messages of a PUBLISH or an XADD, and gives the former its number of receivers."""
        session = self._session
        data = self.replies[at]
        count = count_of(command)
        self._names += [name] * count
        if data.startswith(_ERROR):
            session.note_error(command, count_error(session, name, data, count))
            return
        has_appended = not data.startswith(_NULLS)  # NOMKSTREAM
        if not has_appended:
            return
        self.messages += count
        session.published_bytes += size_of(command)
        if not data:
            receivers = session.registry.fanout.receivers(command.channel, command.kind)
            self.replies[at] = session.encoder.encode(receivers) * count

    def _count(self, usec: float) -> None:
        """Records the commands for INFO and SLOWLOG. That gets only the first, unless it logs all, and no script."""
        session = self._session
        counters = session.counters
        answered = self._gathered.commands[: len(self.replies)]
        calls = {name: self._names.count(name) for name in dict.fromkeys(self._names)}
        for name, count in calls.items():
            counters.latencies[name].observe(usec, count)
        if type(answered[0]) is Eval:  # it was counted when it started
            calls[answered[0].command] -= 1
        counters.count_calls(calls.items())
        session.last_command = name_of(answered[-1])
        slow_usec = session.registry.settings.slow_usec
        if 0 <= slow_usec <= usec:
            pairs = zip(answered, self._gathered.steps, strict=False)
            slow = [command for command, step in pairs if step is not None and type(step) is not ScriptCall]
            for command in slow[:1] if slow_usec else slow:
                session.registry.slowlog.add(command, usec, session)
