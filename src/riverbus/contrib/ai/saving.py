"""Brings the app's database up to date with the log, and deletes a conversation from both.

Saves are not locked. Each marks its start and its end in the log, and counts only if no other has overlapped it. Until
one counts, everybody applies the turns to what `load` gives, so a late or a dead saver loses nothing. A save also
counts only once `load` has returned it, because `load` may read a replica that lags (marks.py).
"""

from __future__ import annotations

import asyncio
import random
import secrets
import time
from contextlib import suppress
from copy import deepcopy

from riverbus.contrib.ai import streams
from riverbus.contrib.ai.callbacks import call_app
from riverbus.contrib.ai.chunks import Json
from riverbus.contrib.ai.marks import marks_of_undeleted, marks_to_await, unless_deleted
from riverbus.contrib.ai.view import ChatView, LogGone

_ROUNDS_MAX = 6  # what is unsaved then stays in the log for the next saver
_JITTER_S = 0.05
_FUTILE_SAVES_MAX = 16  # of the same messages. Then opening the chat starts one only after a rest
_REST_MS = 600_000


async def save_changes(view: ChatView) -> None:
    """Saves the history if the log has more than the last save. Raises what `load` and `save` raise, and LogGone."""
    if view.options.save is None or view.is_being_deleted:
        return
    for round_number in range(_ROUNDS_MAX):
        if not await _needs_save(view):
            return
        ended_before = _ended_saves(view)
        save_id = await _save_once(view)
        has_raced = view.log.written != save_id and _ended_saves(view) > ended_before + 1
        if has_raced:
            await asyncio.sleep(random.uniform(0, _JITTER_S * 2**round_number))
            await view.read()
        elif not view.log.has_changed_since(save_id):
            return


def is_futile(view: ChatView) -> bool:
    """Returns whether many saves have just tried to store these messages. Each has made the log longer."""
    recent = list(view.log.saves)[-_FUTILE_SAVES_MAX:]
    if len(recent) < _FUTILE_SAVES_MAX or view.log.has_changed_since(recent[0]):
        return False
    return _now_ms() - view.log.saves[recent[-1]].time_ms < _REST_MS


async def delete_all(view: ChatView) -> None:
    """Deletes a conversation. The new epoch comes first, so whoever writes meanwhile sees it, and undoes that."""
    await streams.create_with(view.streams.deletions, {"epoch": secrets.token_urlsafe(12)})
    await view.read()
    await view.remove()
    await _note_deleted(view, [*view.log.deleted_marks, *view.log.unconfirmed_marks()])
    before = await view.call_load()
    if before or view.log.awaits_database:
        await _store(view, [])
        await _note_deleted(view, marks_of_undeleted(before, await view.call_load()))


async def _note_deleted(view: ChatView, marks: list[str]) -> None:
    """Begins the next log with the marks of deleted versions, which a lagging `load` may still return."""
    if marks:
        await view.streams.turns.create()
        await streams.append(view.streams.turns, {"type": "deleted", "epoch": view.epoch, "marks": sorted(set(marks))})


async def _needs_save(view: ChatView) -> bool:
    if not view.log.has_changed_since(view.log.written):
        return False
    if not view.log.running_saves(_now_ms()):
        return True
    if any(not view.log.has_changed_since(save_id) for save_id in view.log.unconfirmed_saves()):
        return False
    await view.load()  # this save would not count, so it is only worth a change
    return await _finished_messages(view) != view.stored


async def _save_once(view: ChatView) -> str:
    save_id = secrets.token_urlsafe(12)
    end = {"type": "save-end", "save": save_id}
    await view.append({"type": "save-start", "save": save_id, "time": _now_ms()})
    try:
        marks = await _store_history(view)
    except LogGone:
        raise
    except Exception:
        with suppress(LogGone):
            await _end_save(view, end | {"failed": True})
        raise
    await _end_save(view, end if marks is None else end | {"failed": True, "marks": marks})
    return save_id


async def _store_history(view: ChatView) -> list[str] | None:
    """Returns the marks by which a later `load` confirms the save, unless `load` has returned the save already."""
    await view.load()
    await view.read()  # an overlapping save may have stored later turns
    log, before = view.log.copy(), view.stored
    written = await _finished_messages(view)
    if written == before and not log.awaits_database:
        return None
    await _store(view, written)
    after = None
    with suppress(Exception):  # the save has succeeded, and the next load can confirm it
        after = unless_deleted(log, await view.call_load())
    return marks_to_await(log, before, written, after)


async def _end_save(view: ChatView, entry: Json) -> None:
    """Marks the end of a save. After a deletion, it leaves only what was said since in the database."""
    try:
        await view.append(entry)
    except LogGone:
        current = view.anew()
        await current.read()
        if current.epoch is not None:
            is_used_anew = any(turn.get("epoch") == current.epoch for turn in current.log.turns.values())
            messages = await _finished_messages(current) if is_used_anew else []
            await _store(current, messages)
        raise


async def _store(view: ChatView, messages: list[Json]) -> None:
    if view.options.save is not None:
        await call_app(view.options.save, deepcopy(messages))


async def _finished_messages(view: ChatView) -> list[Json]:
    return await view.whole(view.history(with_running=False))


def _ended_saves(view: ChatView) -> int:
    return sum(save.has_ended for save in view.log.saves.values())


def _now_ms() -> int:
    return int(time.time() * 1000)
