"""Seeded bugs of the edge: each tells pages or webhooks something else than what was, or whom it does not concern."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from riverbus.commands import Hook, HooksSent
from riverbus.core.cluster.dead_processes import DeadProcessCleanup
from riverbus.core.pusher import admissions, subscribing
from riverbus.core.pusher.client_events import ClientWebhookEvents
from riverbus.core.pusher.hook_reports import HookReports
from riverbus.core.pusher.hooks import Hooks
from riverbus.core.pusher.member_lists import MemberList, _answer_of
from riverbus.core.pusher.members import Presence
from riverbus.core.pusher.ports import write
from riverbus.core.pusher.resuming import NamedSession, NamedSessions
from riverbus.messages import ID_MIN, MessageId
from riverbus.messages.pusher import SparingFrames
from tests.sim.mutants import Mutant

_PAGES: dict[str, object] = {"nodes": 3, "browsers": 6, "fault_kinds": ("crash", "crash_all"), "fault_pace_s": 2.0}
_FULL = _PAGES | {"has_small_presence": True, "has_upgrade": False, "shards": 1, "fault_kinds": ("reset",)}
# A page speaks to another one at a node that can't reach the log.
_CUT_OFF = _PAGES | {"browsers": 18, "fault_kinds": ("isolate", "stuck_disk", "crash"), "publishes_per_s": 2.0}
_CALM: dict[str, object] = {"nodes": 3, "browsers": 12, "fault_kinds": ("reset",)}  # pages lose their connections alone


@contextmanager
def dead_nodes_keep_their_members() -> Iterator[None]:
    """Nobody says of a node that died that its members are gone."""
    with patch.object(DeadProcessCleanup, "poll", lambda *_: None):
        yield


@contextmanager
def list_taken_before_the_entry() -> Iterator[None]:
    """A page gets the list of when it asked, and the changes since it was subscribed."""
    join = Presence.join
    asked: dict[Any, Any] = {}

    def early(presence: Presence, session: Any, wanted: Any, channel: bytes) -> None:
        listed = MemberList(0)
        listed.extend(presence._members(channel))
        asked[session] = _answer_of(listed._ids, listed._infos)
        join(presence, session, wanted, channel)

    with patch.object(Presence, "join", early), patch.object(Presence, "_list_for", lambda _, page, __: asked[page]):
        yield


@contextmanager
def no_grace() -> Iterator[None]:
    """A member is gone with his page's connection."""
    quit_ = Presence.quit

    def at_once(presence: Presence, session: Any, channel: bytes, grace_s: float = 0.0) -> None:
        quit_(presence, session, channel)

    with patch.object(Presence, "quit", at_once):
        yield


@contextmanager
def told_as_posted_too_soon() -> Iterator[None]:
    """The log forgets a hook when its leader begins to post it."""
    offer = Hooks._offer

    def hasty(hooks: Hooks, shard: int, rows: list[tuple[int, Hook]]) -> None:
        offer(hooks, shard, rows)
        write(hooks._backend, shard, HooksSent(tuple([number for number, _ in rows])))

    with patch.object(Hooks, "_offer", hasty):
        yield


@contextmanager
def only_the_leader_knows_the_progress() -> Iterator[None]:
    """The log learns nothing about a hook until the last webhook has accepted it."""
    with patch.object(HookReports, "add_progress", lambda *_: None):
        yield


@contextmanager
def since_off_by_one() -> Iterator[None]:
    """A page that resumes gets the event again that it named."""
    start = subscribing._start

    def early(recent: Any, last: MessageId, since: MessageId | int) -> MessageId:
        return start(recent, last, since.previous() if isinstance(since, MessageId) and since > ID_MIN else since)

    with patch.object(subscribing, "_start", early):
        yield


@contextmanager
def marks_without_answers() -> Iterator[None]:
    """A page has all that it was sent."""
    on_end = NamedSessions.on_end

    def hasty(returns: NamedSessions, session: NamedSession) -> None:
        session.mark = returns.mark if session.number else session.mark
        on_end(returns, session)

    with patch.object(NamedSessions, "on_end", hasty):
        yield


@contextmanager
def nobody_is_spared() -> Iterator[None]:
    with patch.object(SparingFrames, "without", lambda frames, sockets: bytes(frames)):
        yield


@contextmanager
def any_signature_will_do() -> Iterator[None]:
    with patch.object(subscribing.WebSession, "accepts", lambda *_: True):
        yield


@contextmanager
def signatures_include_history() -> Iterator[None]:
    with patch.object(admissions, "is_restricted", lambda *_: False):
        yield


@contextmanager
def pages_hear_before_the_log() -> Iterator[None]:
    """A page's event is passed on at once, and its webhook may die with the node."""
    add = ClientWebhookEvents.add

    def hasty(client_webhook_events: ClientWebhookEvents, hook: Hook, told: Any) -> bool:
        told(True)
        return add(client_webhook_events, hook, lambda is_known: None)

    with patch.object(ClientWebhookEvents, "add", hasty):
        yield


@contextmanager
def left_out_for_good() -> Iterator[None]:
    with patch.object(Presence, "_retry", lambda *_: None):
        yield


@contextmanager
def left_out_in_silence() -> Iterator[None]:
    def drop(presence: Presence, pair: Any) -> None:
        for session, _ in presence._waiting(pair):
            presence.quit(session, pair[0])

    with patch.object(Presence, "_refuse_waiting", drop):
        yield


@contextmanager
def refused_with_room() -> Iterator[None]:
    """The members of a write are refused without a check that they were left out."""
    on_applied = Presence._on_applied

    def hasty(presence: Presence, shard: int, command: Any) -> None:
        for joining in command.come:
            presence._refuse_waiting(joining[:2])
        on_applied(presence, shard, command)

    with patch.object(Presence, "_on_applied", hasty):
        yield


@contextmanager
def admissions_are_forgotten() -> Iterator[None]:
    """A client that resumes by name gets a gap in place of its private events, and the server's state excuses that."""
    take_offset = NamedSession.take_offset

    def forgetful(session: NamedSession, offset: Any) -> None:
        take_offset(session, offset)
        session.admissions = {}

    with (
        patch.object(NamedSession, "take_offset", forgetful),
        patch.object(NamedSession, "follows_gap", lambda *_: True),
    ):
        yield


PUSHER_MUTANTS: dict[str, Mutant] = {
    "dead nodes keep their members": Mutant(dead_nodes_keep_their_members, ("E2",), _PAGES),
    "list taken before the entry": Mutant(list_taken_before_the_entry, ("E1",), _PAGES),
    "hooks told as posted too soon": Mutant(told_as_posted_too_soon, ("E2", "E4"), _PAGES),
    "only the leader knows the progress": Mutant(only_the_leader_knows_the_progress, ("E4",), _PAGES),
    "left out for good": Mutant(left_out_for_good, ("E8",), _FULL),
    "left out in silence": Mutant(left_out_in_silence, ("E2",), _FULL),
    "refused with room": Mutant(refused_with_room, ("E9",), _FULL),
    "no grace": Mutant(no_grace, ("E3",), _PAGES),
    "since off by one": Mutant(since_off_by_one, ("E5",), _PAGES),
    "marks without answers": Mutant(marks_without_answers, ("E5",), _CALM),
    "admissions are forgotten": Mutant(admissions_are_forgotten, ("E5",), _CALM),
    "nobody is spared": Mutant(nobody_is_spared, ("E6",), _PAGES),
    "any signature will do": Mutant(any_signature_will_do, ("E7",), _PAGES),
    "signatures include history": Mutant(signatures_include_history, ("E7",), _PAGES),
    "pages hear before the log": Mutant(pages_hear_before_the_log, ("E2", "E4"), _CUT_OFF),
}
