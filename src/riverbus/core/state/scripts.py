"""Applies SCRIPT LOAD, SCRIPT FLUSH and changes to function libraries, and returns the logged replies of scripts.

The table of scripts (core/model/known_scripts.py) has its own size limit. The table does not count toward the shard's
memory limit, because a client must be able to load a script that frees memory even when the shard is full.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import NamedTuple

from riverbus import commands, limits
from riverbus.core.model.known_scripts import TOO_MANY_LOADED, script_digest
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.replies import Deferred, Outcome
from riverbus.messages import OK, ErrorReply, Reply


class CompletedAnswers(NamedTuple):
    """What the log has of a sequence's replies, and those to the deferred reads, by their numbers."""

    logged: commands.PartialAnswers
    read_replies: Mapping[int, Reply]


def script_store(space: Keyspace, command: commands.ScriptStore) -> Reply:
    """Stores a loaded script unless a SCRIPT FLUSH came in between, and returns its digest."""
    table = space.tables.scripts
    digest = script_digest(command.script)
    is_flushed = command.flushes != table.flushes
    if is_flushed or digest in table.sources:
        return digest
    if not table.has_room(command.script):
        return TOO_MANY_LOADED
    table.add(digest, command.script)
    return digest


def scripts_clear(space: Keyspace, command: commands.ScriptsClear) -> Reply:
    space.tables.scripts.clear(space.tables.scripts.flushes + 1)
    return space.tables.scripts.flushes


def change_libraries(space: Keyspace, command: commands.LibrariesChange) -> Reply:
    """Stores or removes libraries of functions, unless a name or the limit forbids that."""
    changed = space.tables.scripts.libraries.after(command, space.entry.index)
    if isinstance(changed, ErrorReply):
        return changed
    space.tables.scripts.libraries = changed
    space.work += len(changed.functions) // limits.ELEMENTS_PER_WRITE
    return OK


def pass_answers(space: Keyspace, command: commands.ScriptAnswers) -> Reply:
    """Returns the replies of scripts that the leader ran for another node, or None if their writes were skipped."""
    return command if space.entry.has_effects else None


def complete_answers(space: Keyspace, command: commands.PartialAnswers) -> Outcome:
    """Does what `pass_answers` does, and adds the replies that only this node has. The running hash leaves them out."""
    if not space.entry.has_effects:
        return None
    return Deferred(partial(CompletedAnswers, command, space.entry.read_replies), ())


def leave_unanswered(space: Keyspace, command: commands.ScriptCalls) -> Reply:
    """Does nothing. The leader could not run these scripts, so their own node does."""
    return None
