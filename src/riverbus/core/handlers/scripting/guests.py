"""A leader runs the scripts that followers send (forwarding.py). Each request is one job, in the batches of its shard.

It takes a ticket once, and only in the term of the request. That needs no replicated state, as the effects can enter
the log only in this term (commits.py). A request is sent back without effect if its scripts need their connection,
their node or another shard, if they are refused, or if the two nodes differ about their user.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from functools import partial
from typing import cast

import msgspec

from riverbus import limits
from riverbus._native import BadMessage
from riverbus.core.consensus.replica import Replica
from riverbus.core.handlers.scripting.batches import new_job
from riverbus.core.handlers.scripting.jobs import SENT_BACK, Guest, Job
from riverbus.core.handlers.scripting.requests import REQUESTS, Outcome, Request, UserStamps, decode, encode
from riverbus.core.ports.interfaces import Links, Output, ReplyEncoder
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.messages import Reply
from riverbus.messages.peer import ScriptOutcome, ScriptRequest


class _Sender(msgspec.Struct, eq=False):
    """One boot of a follower, for one shard and term."""

    peer: int
    term: int
    oldest: int = 0  # it waits for no lower number
    taken: OrderedDict[int, bool] = msgspec.field(default_factory=OrderedDict)  # True: it has ended without effect


class Guests:
    """Until `start` is called, it sends every request back."""

    def __init__(self, registry: Registry, links: Links) -> None:
        self._registry = registry
        self._links = links
        self._stamps = UserStamps(registry.users)
        self._senders = OrderedDict[tuple[int, int], _Sender]()  # by shard and origin
        self._encoders: Sequence[ReplyEncoder] = ()
        self._session: Session | None = None

    def start(self, encoders: tuple[ReplyEncoder, ReplyEncoder]) -> None:
        """`encoders` are those of RESP2 and RESP3."""
        self._encoders = encoders
        # All guests reach the node through this session. It gets no command and no reply, so it needs no output.
        self._session = Session(self._registry, 0, cast(Output, None), encoders, "", "", 0.0)

    def on_request(self, peer: int, frame: ScriptRequest, replica: Replica) -> None:
        """Raises BadMessage. A request for another term is ignored: its sender learns from the log that it is lost."""
        request = decode(REQUESTS, frame.body)
        if not all(0 <= script.database < limits.DATABASES for script in request.scripts):
            raise BadMessage("a forwarded script is for a database that does not exist")
        if not replica.is_leader or replica.term != frame.term:
            return
        sender = self._sender_of(peer, frame)
        if self._is_new(sender, frame.number):
            sender.taken[frame.number] = False
            self._admit(sender, frame, request, replica)
        elif sender.taken.get(frame.number):  # its outcome may be lost
            self._send(sender, frame.shard, frame.origin, frame.number, Outcome())

    def _sender_of(self, peer: int, frame: ScriptRequest) -> _Sender:
        key = frame.shard, frame.origin
        if (sender := self._senders.get(key)) is None or sender.term != frame.term:
            sender = self._senders[key] = _Sender(peer, frame.term)
        self._senders.move_to_end(key)
        if len(self._senders) > limits.SENDERS_MAX:
            self._senders.popitem(last=False)
        sender.oldest = max(sender.oldest, frame.oldest)
        while sender.taken and next(iter(sender.taken)) < sender.oldest:
            sender.taken.popitem(last=False)
        return sender

    def _is_new(self, sender: _Sender, number: int) -> bool:
        return number >= sender.oldest and number not in sender.taken

    def _admit(self, sender: _Sender, frame: ScriptRequest, request: Request, replica: Replica) -> None:
        scheduler, (shard, _, origin, number, *_) = self._registry.script_scheduler, frame
        is_current = partial(self._is_current, replica, frame.term, request)
        if self._session is not None and scheduler.interpreter is not None and is_current():
            rights, encoder = self._registry.users.rights(request.user), self._encoders[request.protocol - 2]
            on_end = partial(self._on_end, sender)
            guest = Guest(origin, number, shard, rights, request.protocol, encoder, is_current, on_end)
            job = new_job(self._session, guest, (origin, request.connection), request.scripts)
            if job.shards == {shard}:
                scheduler.add(job)
                return
        self._send(sender, shard, origin, number, Outcome())

    def _is_current(self, replica: Replica, term: int, request: Request) -> bool:
        return replica.is_leader and replica.term == term and self._stamps.of(request.user) == request.user_stamp

    def _on_end(self, sender: _Sender, guest: Guest, job: Job, reply: Reply) -> None:
        if guest.may_be_logged:
            return  # only the log can say how it has ended
        if isinstance(reply, list):
            outcome = Outcome(guest.replies)
        elif job.error is None or job.error is SENT_BACK:
            outcome = Outcome((), guest.stopped_at)
        else:
            outcome = Outcome((), guest.stopped_at, guest.encoder.encode(job.error))
        self._send(sender, guest.shard, guest.origin, guest.number, outcome)

    def _send(self, sender: _Sender, shard: int, origin: int, number: int, outcome: Outcome) -> None:
        if number in sender.taken:
            sender.taken[number] = True
        self._links.send(sender.peer, ScriptOutcome(shard, origin, number, encode(outcome)))
