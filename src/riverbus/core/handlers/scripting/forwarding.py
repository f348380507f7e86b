"""A follower sends scripts to their shard's leader, which runs them with all others. So nodes don't conflict.

A request has the ticket (origin, number), and is for one term. The entry with its effects also has its ticket and its
replies, so the follower learns them from its own replica, even if the leader dies. The leader itself answers only a
request without effects. It takes a ticket once (guests.py), so a request is repeated after a lost link.

Once an entry of a later term is applied, an open request is in no log and never will be. Its scripts are sent anew.
Clients notice only a pause, as with any write (consensus/route.py). A script that can't be sent runs at this node.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any

import msgspec

from riverbus import limits
from riverbus._native import BadMessage
from riverbus.commands import Eval, ScriptReplies, Transaction
from riverbus.core.consensus.group_commit import ShardTurns
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.shard import Shard
from riverbus.core.delivery.replies import error_reply
from riverbus.core.handlers.scripting.jobs import Job, ScriptLine
from riverbus.core.handlers.scripting.requests import OUTCOMES, Request, UserStamps, decode, encode
from riverbus.core.handlers.scripting.sources import script_of
from riverbus.core.loop.steps import Task
from riverbus.core.model.levels import FORWARDED_SCRIPTS
from riverbus.core.ports.interfaces import Links
from riverbus.core.ports.results import AppliedEntry
from riverbus.core.sessions.registry import Registry
from riverbus.messages import NULL_ARRAY, Encoded, ErrorReply, OutcomeUnknown, Reply
from riverbus.messages.peer import ScriptOutcome, ScriptRequest

_LATE = error_reply(OutcomeUnknown("not confirmed in time: the script may or may not have taken effect"))
_HIDDEN = error_reply(OutcomeUnknown("the node was too far behind to see the outcome"))
_REQUEST_US = 10


class _Sent(msgspec.Struct, eq=False):
    line: ScriptLine
    jobs: list[Job]
    leader: int
    frame: ScriptRequest
    sent_at: float


@dataclass(eq=False)
class ScriptForwarder:
    """Implements `ToLeaders`. `open` has the requests without an outcome, by shard and number, the oldest first."""

    _registry: Registry
    _shards: Sequence[Shard]
    _members: Members
    _links: Links
    _turns: ShardTurns
    _origin: int

    def __post_init__(self) -> None:
        self.open: list[OrderedDict[int, _Sent]] = [OrderedDict() for _ in self._shards]
        self._open_bytes = 0
        self._numbers = count(1)
        self._due: list[ScriptLine] = []
        self._stamps = UserStamps(self._registry.users)
        self._staying: dict[bytes, float] = {}  # by the digest of a script that was sent back: until when it stays

    # --- towards the leader -------------------------------------------------------------------------------------------

    def takes(self, job: Job) -> bool:
        if not self._members.peers or job.stays or len(job.shards) != 1:
            return False
        [number] = job.shards
        replica = self._shards[number].replica
        return (
            not replica.is_leader
            and replica.leader != 0
            and self._turns.contact.is_up(replica.leader)
            and self._shards[number].is_current
            and min(self._members.membership.level, replica.machine.level) >= FORWARDED_SCRIPTS
            and job.size <= limits.SCRIPT_FORWARD_BYTES_MAX
            and self._open_bytes < limits.SCRIPT_FORWARD_OPEN_BYTES_MAX
            and not job.session.is_closed
        )

    def add(self, line: ScriptLine) -> None:
        if not self._due:
            self._registry.spawn(self._send_due())
        self._due.append(line)

    def _send_due(self) -> Task[None]:
        due, self._due = self._due, []
        for line in due:
            self._send(line)
            yield _REQUEST_US

    def _send(self, line: ScriptLine) -> None:
        first, jobs, size = line.held[0], list[Job](), 0
        session, stamp = first.session, self._stamps.of(first.session.user)
        is_known = stamp is not None and stamp[0] == session.user_created
        first.stays |= not is_known or session.rights is not self._registry.users.rights(session.user)
        while line.held and len(jobs) < limits.SCRIPT_FORWARD_MAX and size < limits.SCRIPT_FORWARD_BYTES_MAX:
            job = line.held[0]
            job.stays |= self._must_stay(job)
            if job.shards != first.shards or not self.takes(job):
                break
            jobs.append(line.held.popleft())
            size += job.size
        if stamp is None or not jobs:
            line.on_back()
            return
        [shard] = first.shards
        scripts: list[Any] = [job.commands[0] for job in jobs]
        body = encode(Request(session.id, session.user, stamp, 3 if session.protocol == 3 else 2, scripts))
        replica, opened, number = self._shards[shard].replica, self.open[shard], next(self._numbers)
        frame = ScriptRequest(shard, replica.term, self._origin, number, next(iter(opened), number), body)
        opened[number] = _Sent(line, jobs, replica.leader, frame, session.backend.time())
        self._open_bytes += len(body)
        self._links.send(replica.leader, frame)

    def _must_stay(self, job: Job) -> bool:
        """It also learns the script, which then outlives the leader."""
        [command] = job.commands
        assert isinstance(command, Eval)
        script = script_of(self._registry.scripts, command)
        if isinstance(script, ErrorReply) or script.is_read_only:
            return True
        return script.digest in self._staying and self._registry.backend.time() < self._staying[script.digest]

    def on_peer_up(self, peer: int) -> None:
        """The link before this one may have lost requests or outcomes."""
        for opened in self.open:
            for sent in opened.values():
                if sent.leader == peer:
                    self._links.send(peer, sent.frame)

    # --- outcomes -----------------------------------------------------------------------------------------------------

    def on_entry(self, shard: int, applied: AppliedEntry) -> None:
        """Call it for each committed entry of a shard that has open requests."""
        opened = self.open[shard]
        for batch in applied.results:
            for op, outcome in zip(batch.ops, batch.outcomes, strict=True):
                last = op.commands[-1] if type(op) is Transaction and op.commands else None
                if type(last) is ScriptReplies and outcome is not NULL_ARRAY and not isinstance(outcome, ErrorReply):
                    for origin, number, replies in last.replies:
                        if origin == self._origin and number in opened:
                            self._answer(shard, number, list(map(_reply_of, replies)))
        term = self._shards[shard].replica.applied_term
        while opened and (sent := next(iter(opened.values()))).frame.term < term:
            self._close(shard, sent.frame.number).line.on_back(sent.jobs)

    def on_outcome(self, frame: ScriptOutcome) -> None:
        """Raises BadMessage."""
        if frame.origin != self._origin or (sent := self.open[frame.shard].get(frame.number)) is None:
            return
        outcome, jobs = decode(OUTCOMES, frame.body), sent.jobs
        if len(outcome.replies) not in (0, len(jobs)) or not 0 <= (outcome.stopped_at or 0) < len(jobs):
            raise BadMessage(f"an outcome does not fit its {len(jobs)} scripts")
        if outcome.replies:
            self._answer(frame.shard, frame.number, list(map(_reply_of, outcome.replies)))
            return
        for job in jobs:
            job.stays = True
        if outcome.stopped_at is not None:
            self._note_reason(jobs[outcome.stopped_at], outcome.error)
        self._close(frame.shard, frame.number).line.on_back(jobs)

    def _note_reason(self, job: Job, error: bytes) -> None:
        """An aborted script does not run again. One that needs this node would be sent back the next time, too."""
        [command] = job.commands
        assert isinstance(command, Eval)
        if isinstance(reply := _reply_of(error), ErrorReply):
            job.error = reply
        elif not isinstance(script := script_of(self._registry.scripts, command), ErrorReply):
            if len(self._staying) >= limits.SCRIPT_STAYING_MAX:
                self._staying.clear()
            self._staying[script.digest] = self._registry.backend.time() + limits.SCRIPT_STAYS_S

    def on_snapshot(self, shard: int) -> None:
        """A snapshot has replaced a part of the log. It doesn't say which requests were in it."""
        for number, sent in list(self.open[shard].items()):
            self._answer(shard, number, [_HIDDEN] * len(sent.jobs))

    def on_tick(self) -> None:
        """A leader in reach gets more time than for a write, because scripts may run for long."""
        too_old = self._turns.deadline.too_old
        for shard, opened in zip(self._shards, self.open, strict=True):
            while opened:
                number, sent = next(iter(opened.items()))
                is_led = shard.replica.leader == sent.leader and self._turns.contact.is_up(sent.leader)
                if sent.sent_at > too_old - is_led * limits.SCRIPT_FORWARD_GRACE_S:
                    break
                self._answer(shard.number, number, [_LATE] * len(sent.jobs))

    def _answer(self, shard: int, number: int, replies: Sequence[Reply]) -> None:
        sent = self._close(shard, number)
        for job, reply in zip(sent.jobs, replies, strict=True):
            sent.line.finish(job, reply)
        sent.line.on_back()

    def _close(self, shard: int, number: int) -> _Sent:
        sent = self.open[shard].pop(number)
        self._open_bytes -= len(sent.frame.body)
        return sent


def _reply_of(data: bytes) -> Reply:
    """An error is decoded, so that it is counted."""
    return ErrorReply(data[1:-2].decode("utf-8", "surrogateescape")) if data.startswith(b"-") else Encoded(data)
