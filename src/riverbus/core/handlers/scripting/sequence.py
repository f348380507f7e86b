"""Tracks a sequence, which is a group of consecutive commands from one connection that run in order in one log entry.

A single script is a sequence of length one. A sequence begins only when its connection has no other command in flight,
and no other command of the connection starts until the sequence ends. All replies of the sequence share one slot in the
connection's reply queue.

Every command except the first stays in the connection's backlog until it has been answered. If the leader sends a
command back without running it, the command is therefore still in the backlog, and it starts again under the normal
start rule (core/sessions/pipeline.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain, islice, takewhile
from typing import Self, cast

from riverbus import limits
from riverbus._native import observe_latency, size_of
from riverbus.commands import (
    Command,
    Eval,
    Order,
    PopFirst,
    ScriptAnswers,
    ScriptCall,
    declared_names,
    in_database,
    name_of,
)
from riverbus.commands.scripts import Verdict
from riverbus.core.delivery.replies import PendingReply
from riverbus.core.handlers.pops import undo_pop
from riverbus.core.handlers.scripting.answering import PipelineReplies, count_error, replies_of_failure
from riverbus.core.handlers.scripting.gathering import FoundScripts, GatheredPipeline
from riverbus.core.handlers.scripting.jobs import Job, SlowReason
from riverbus.core.handlers.scripting.queue import ScriptQueue
from riverbus.core.handlers.scripting.sending import send_later
from riverbus.core.model.counters import NODE_STOPPING
from riverbus.core.ports.writes import Result
from riverbus.core.sessions.long_replies import BoundedEncoder
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.sequencing import Sequencing
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.transaction import Execution
from riverbus.messages import DiskFull, ErrorReply, NotAccepted, OutcomeUnknown, Overloaded, Reply, Several

_REASONS: dict[Verdict, SlowReason] = {
    "again": "reserved_keys",
    "with source": "unknown_script",
    "slow path": "sent_back",
    "stay": "needs_node",
}
_FREE = Order.FREE  # an enum lookup takes as long as a call


class CommandSequence(Job):
    """Commands of one connection on their way to a leader. If the first takes the slow path, this is its job there."""

    gathered: GatheredPipeline
    was_passed_over = False  # the leader's draft was full, so it goes first next time
    timed_messages = 0  # those of PUBLISH and XADD, whose latency is counted with these commands
    is_last = False  # the node stops, and the connection is to end behind these replies
    _long_reply: tuple[str, Reply] | None = None  # the last command's name and reply, if that is encoded in steps
    _has_all_input = True  # it has left nothing in the backlog

    @staticmethod
    def takes(session: Session, command: Eval) -> bool:
        claimed = session.registry.blocked.claims.newest
        follows_pop = bool(claimed) and not claimed.keys().isdisjoint(declared_names(command))
        is_idle = not session.commands_in_flight and not session.writes_in_flight
        return is_idle and not follows_pop and session.registry.interpreter is not None

    @classmethod
    def start_all(cls, registry: Registry, batch: list[Self]) -> None:
        for sequence in batch:
            session = sequence.session
            session.is_alone = True
            session.pipeline.sequence = sequence
            session.hold_behind(sequence.slot)  # the connection gets its own messages after the replies
        send_later(registry, batch)

    def gather(self, found: FoundScripts) -> bool:
        """Decides which commands travel, as `gathered`. False if none does: then they have taken another way."""
        session = self.session
        pipeline = session.pipeline
        learned = pipeline.sequencing
        is_script = type(self.command) is Eval
        is_sent_back = learned is not None and learned.slow_reason is not None
        has_followers = bool(pipeline.backlog) and not is_sent_back and self._may_have_followers()
        may_mix = (has_followers or not is_script) and pipeline.may_mix()
        self.gathered = GatheredPipeline(session, found, may_mix)
        self.gathered.gather(chain([self.command], pipeline.backlog if has_followers else ()))
        self._has_all_input = len(self.gathered.commands) > len(pipeline.backlog)
        reason = self.gathered.slow_reason
        if learned is not None and is_sent_back:
            reason = cast("SlowReason", learned.slow_reason)
        is_worth_sending = is_script or len(self.gathered.steps) > 1
        if reason is None and is_worth_sending:
            return True
        self.take_own_ways(reason or "sent_back")
        return False

    def _may_have_followers(self) -> bool:
        """True unless CLIENT PAUSE or CLIENT REPLY SKIP may treat the next commands differently from the first."""
        is_one_reply_skipped = self.is_muted and self.session.pipeline.reply_mode == "on"
        return not is_one_reply_skipped and not self.session.registry.pause.is_on

    # --- the leader's answer ------------------------------------------------------------------------------------------

    def on_result(self, result: Result) -> None:
        """Answers the commands that the leader has run, and prepares the others for their next try."""
        steps = self.gathered.steps
        if type(result) is ScriptAnswers:
            if len(result.replies) >= len(steps):
                self.session.pipeline.sequencing = None
                self._answer(result.replies)
            else:
                self._on_cut_short(result)
        elif isinstance(result, DiskFull):  # the commands may read and delete
            self.take_own_ways("disk_full")
        elif isinstance(result, Overloaded) and type(self.command) is not Eval:  # that concerns no read
            self.take_own_ways("leader_busy")
        elif isinstance(result, NotAccepted | OutcomeUnknown):
            failed = steps[:1] if isinstance(result, Overloaded) else steps
            self._answer(replies_of_failure(self.session, failed, result))
        else:
            self.take_own_ways("leader_busy")

    def on_logged(self, result: Result) -> None:
        """Handles the result of a logged sequence: a reply for each step that has run, or an error for all steps."""
        session = self.session
        if type(result) is not list:
            if type(result) is ErrorReply and not result.text.startswith("NOPERM"):
                result = OutcomeUnknown(result.text)  # this node has skipped it for damage, so it must not run again
            if not session.is_closed:
                self.on_result(result)
            return
        steps = self.gathered.steps
        positions = [at for at, step in enumerate(steps) if step is not None]
        has_left = session.is_closed or session in session.registry.hung_up.sessions
        if has_left and self._undo_pops(dict(zip(positions, result, strict=False))):
            session.abort()
        if session.is_closed:
            return
        encoder = cast("BoundedEncoder", session.encoder)
        encoded = list(map(encoder.encode, result[:-1]))
        if result:
            last = encoder.encode_within(result[-1], limits.DEFERRED_REPLY_BYTES)
            if last is None:
                self._long_reply = name_of(self.gathered.commands[positions[len(encoded)]]), result[-1]
            encoded.append(last or b"")
        if len(positions) < len(steps):
            end = positions[len(result)] if len(result) < len(positions) else len(steps)
            by_position = dict(zip(positions, encoded, strict=False))
            if self._long_reply is not None:  # no reply may follow it
                end = positions[len(result) - 1] + 1
            encoded = [by_position.get(at, b"") for at in range(end)]
        self.on_result(ScriptAnswers(tuple(encoded), 0, "slow path", ()))
        if self.timed_messages:  # `hand_out` has taken the first command for a publish
            session.published_bytes -= size_of(self.command)

    def _undo_pops(self, replies: dict[int, Reply]) -> bool:
        """Pushes back what blocking pops have taken for a client that has left. Returns True if there was anything."""
        has_popped = False
        for at, (key, expire_ms) in reversed(self.gathered.pops.items()):
            pop, reply = self.gathered.steps[at], replies.get(at)
            if isinstance(pop, PopFirst) and isinstance(reply, list):
                undo_pop(self.session, pop, reply, key, expire_ms)
                has_popped = True
        return has_popped

    def _on_cut_short(self, answers: ScriptAnswers) -> None:
        """Notes what is to become of the first command that the leader has not answered."""
        answered = len(answers.replies)
        step = self.gathered.steps[answered]
        learned = self._learned()
        if answered:
            learned.awaited = ()
            learned.sends_sources = False
        if answers.verdict != "with source":
            learned.on_cut_short(answered)
        learned.own_ways = 0
        if answers.verdict == "again" and len(learned.awaited) < limits.SCRIPT_TRIES:
            learned.awaited += answers.reserved
        elif answers.verdict == "with source" and not learned.sends_sources:
            learned.sends_sources = True
        elif type(step) is ScriptCall:
            learned.slow_reason = _REASONS[answers.verdict]
            if answers.verdict == "stay":
                self.session.registry.scripting.let_stay(step.digest)
        else:
            learned.on_sent_back(answered, len(self.gathered.steps) - answered)

        if answered:
            self._answer(answers.replies)
        elif learned.own_ways:
            self._hand_back()
        else:
            self.was_passed_over = True
            send_later(self.session.registry, [self])

    def _learned(self) -> Sequencing:
        pipeline = self.session.pipeline
        if pipeline.sequencing is None:
            pipeline.sequencing = Sequencing(limits.SEQUENCE_COMMANDS_MAX)
        return pipeline.sequencing

    def _answer(self, answers: Sequence[bytes]) -> None:
        """Sends the replies to the first commands, and takes those out of the backlog."""
        session = self.session
        gathered = self.gathered
        usec = (session.backend.time() - self.began) * 1e6
        is_lone_script = len(gathered.commands) == 1 and type(self.command) is Eval
        if is_lone_script:
            data = answers[0]
            observe_latency(session.counters.latencies[self.name], usec, 1)
            if data.startswith(b"-"):
                count_error(session, self.name, data)
            self._end(data)
            return

        answers = answers[: len(gathered.steps)]
        self._has_all_input &= len(answers) == len(gathered.steps)
        session.pipeline.drop_from_backlog(len(answers) - 1)
        made = PipelineReplies(session, gathered, answers, usec)
        self.timed_messages = made.messages
        if session.tracking is not None:
            session.tracking.is_asked = gathered.caching_asked[len(answers) - 1]
        rest = made.rest_at_node()
        if rest:  # no command may run while an entry is being applied
            session.pipeline.execution = Execution(session, rest, gathered.size, PendingReply(self, _FREE))
            session.want_turn()
        else:
            self._end(b"".join(made.replies))

    def on_resolved(self, pending: PendingReply, reply: Reply) -> None:
        """Sends all replies, once the commands that run at this node have theirs."""
        assert isinstance(reply, list)
        self._end(self.session.encoder.encode(Several(tuple(reply))))

    def _end(self, data: bytes) -> None:
        """Fills the slot, and lets the connection go on."""
        session = self.session
        session.pipeline.sequence = None
        session.is_alone = False
        session.end(_FREE, 1, 0)
        session.fill(self.slot, b"" if self.is_muted else data)
        if self._long_reply is not None and not self.is_muted:
            session.pipeline.command_name, reply = self._long_reply
            pending = PendingReply(session.pipeline, _FREE)
            session.pipeline.expect(pending, is_alone=True)
            pending.resolve(reply)
        if self.is_last and self._has_all_input:
            session.close_when_answered(NODE_STOPPING)
        elif not session.is_direct or session.is_lagging:
            session.pipeline.update_direct()
            session.on_answered()

    # --- without a leader ---------------------------------------------------------------------------------------------

    def take_own_ways(self, reason: SlowReason) -> None:
        """Ends the sequence, of which nothing has run. The scripts that it begins with take the slow path."""
        session = self.session
        commands = self.gathered.commands
        learned = self._learned()
        learned.slow_reason = None
        learned.sends_sources = False
        learned.awaited = ()
        if type(self.command) is not Eval:
            learned.own_ways = len(commands) or 1
            self._hand_back()
            return
        session.pipeline.sequence = None
        self.count_as_slow(reason)
        queue = ScriptQueue(session)
        queue.add(self)
        gathered = islice(session.pipeline.backlog, len(commands) - 1)
        scripts = list(takewhile(self._is_allowed_script, gathered))
        session.pipeline.drop_from_backlog(len(scripts))
        learned.own_ways = len(commands) - 1 - len(scripts)
        for command in cast("list[Eval]", scripts):
            queue.add(self._slow_job(command, reason))

    def _is_allowed_script(self, command: Command) -> bool:
        rights = self.session.rights
        return type(command) is Eval and (rights is None or rights.denial(command) is None)

    def _slow_job(self, command: Eval, reason: SlowReason) -> Job:
        """Starts a script from the backlog for the slow path, where it shares a read index with those before it."""
        session = self.session
        session.counters.count_commands([command])
        job = CommandSequence(session, in_database(command, session.database), command.command, ())
        job.is_muted = self.is_muted
        job.count_as_slow(reason)
        if session.tracking is not None and session.protocol == 3:
            session.tracking.cache(session.tracking.read_by(command, (), session.database))
        return job

    def _hand_back(self) -> None:
        """Puts the first command back into the backlog, and ends the sequence without a reply."""
        self._has_all_input = False
        self.session.pipeline.go_on_with([self.command])
        self._end(b"")
