"""What a node checks before any part of a transaction or script is proposed. The shard checks the rest.

Several shards have no common log in which to decide. So the node asks its own replicas whether each part would be
admitted (state/admission.py). From then on, a lack of memory must not refuse one part while another is done.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from riverbus.commands import FACTS, Answered, Command, Transaction, keys_of, needs_one_shard
from riverbus.core.delivery.outbox import error_reply
from riverbus.core.local.state import machines_of
from riverbus.core.model.levels import ALL_OR_NOTHING, LEVEL, LONG_NAMES
from riverbus.core.model.long_names import NO_LONG_NAMES_YET, has_long_name
from riverbus.core.model.refusals import CROSS_SHARD
from riverbus.core.ports.writes import ack_of
from riverbus.core.state.admission import refusal_of
from riverbus.core.state.operations import refusal_at
from riverbus.messages import ErrorReply

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session

# Without special rules, no other command is refused here.
CHECKED = frozenset((Answered, *(kind for kind, facts in FACTS.items() if facts.one_shard)))


def admits_whole(session: Session) -> bool:
    """Do all shards admit transactions as a whole?"""
    return session.backend.view.level >= ALL_OR_NOTHING


def is_across_shards(session: Session, command: Command) -> bool:
    """Does it need keys of one shard, and name others?"""
    return needs_one_shard(command) and len(set(map(session.backend.shard_of, keys_of(command)))) > 1


def first_refusal(session: Session, commands: Iterable[Command]) -> ErrorReply | None:
    """Why one of the commands is refused whatever the keys hold: for its size, by a rule, or for its shards."""
    backend = session.backend
    for command in commands if backend.view.has_special_rules else (one for one in commands if type(one) in CHECKED):
        if isinstance(command, Answered) and command.is_over_limit:
            assert isinstance(command.reply, ErrorReply)
            return command.reply
        if is_across_shards(session, command):
            return CROSS_SHARD
        if isinstance(error := ack_of(command, backend.view.rule_of), ErrorReply):
            return error
    return None


def long_name_refusal(session: Session, commands: Iterable[Command]) -> ErrorReply | None:
    """The route would refuse such a command too, but only after the other parts were done."""
    if session.backend.view.level >= LONG_NAMES:
        return None
    is_long = any(FACTS[type(each)].log is not None and has_long_name(each) for each in commands)
    return ErrorReply(f"ERR {NO_LONG_NAMES_YET}") if is_long else None


def foreseen_refusal(session: Session, parts: Iterable[tuple[int, Transaction]]) -> ErrorReply | None:
    """Why a shard would refuse its part, by the state of this node's replica."""
    for shard, command in parts:
        if (refusal := long_name_refusal(session, [command])) is not None:
            return refusal
        space = machines_of(session.registry)[shard].keyspace
        if space.level < LEVEL and (too_new := refusal_at(space.level, command)) is not None:
            return error_reply(too_new)
        if isinstance(error := refusal_of(space, command), ErrorReply):
            return error
    return None
