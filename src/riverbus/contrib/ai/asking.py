"""Checks a posted turn against the backend's history, and appends it to the log.

An answer is created before its turn is appended, so a client that sees a turn finds its answer.
"""

from __future__ import annotations

import asyncio
import reprlib

from riverbus.client.stream_json import json_of
from riverbus.contrib.ai import continuing, streams
from riverbus.contrib.ai.callbacks import call_app
from riverbus.contrib.ai.chunks import Json, omit
from riverbus.contrib.ai.history import index_of, without_empty
from riverbus.contrib.ai.turns import BadTurn, stale
from riverbus.contrib.ai.view import ChatView, LogGone
from riverbus.limits import CHAT_LOG_BYTES_MAX, CHAT_MESSAGE_BYTES_MAX


async def record_turn(view: ChatView, posted: Json) -> bool:
    """Records a turn or its claim, and returns whether the turn is new. Raises BadTurn."""
    await view.read()
    _check_epoch(view, posted)
    try:
        if "claim" in posted:
            await continuing.record_claim(view, posted["id"], posted["claim"])
        if posted["id"] in view.log.turns:
            return False
        turn = _trusted_fields(view, posted)
        _check_size(view, posted)
        if not view.has_log:
            await view.streams.turns.create()
            await view.read()
            _check_epoch(view, posted)
        await asyncio.gather(view.record_all(), view.load())
        await continuing.wait_for_end(view, turn["question"]["id"])
        if posted["id"] in view.log.turns:  # a repeated request was quicker
            return False
        for message in posted.get("answered", ()):
            await continuing.record_outputs(view, message)
        turn = await _placed(view, turn)
        continuing.check_resume(posted, turn)
        await _append(view, turn)
    except LogGone:
        raise _deleted() from None
    return True


def _deleted() -> BadTurn:
    return BadTurn("the conversation was deleted: a client must open it again before it asks", status=410)


def _check_epoch(view: ChatView, turn: Json) -> None:
    if view.epoch not in (None, turn.get("epoch")) or view.is_being_deleted:
        raise _deleted()


def _check_size(view: ChatView, turn: Json) -> None:
    for message in (turn["question"], *turn.get("earlier", ()), *turn.get("answered", ())):
        if (size := len(json_of(message))) > CHAT_MESSAGE_BYTES_MAX:
            raise BadTurn(f"a message must have at most {CHAT_MESSAGE_BYTES_MAX} bytes, got {size}", status=413)
    if view.log_bytes > CHAT_LOG_BYTES_MAX:
        reason = f"a conversation must have at most {CHAT_LOG_BYTES_MAX} bytes, got {view.log_bytes}: begin another"
        raise BadTurn(reason, status=413)


def _trusted_fields(view: ChatView, posted: Json) -> Json:
    """Returns a turn without what only the backend may say."""
    turn = omit(posted, "continues", "continuesAttempt", "messageId", "earlier", "answered", "epoch")
    if view.epoch is not None:
        turn["epoch"] = view.epoch
    turn["question"] = omit(posted["question"], "stored")
    if posted.get("earlier") and view.options.load is None:
        turn["earlier"] = [omit(message, "stored") for message in posted["earlier"]]
    return turn


async def _placed(view: ChatView, turn: Json) -> Json:
    """Returns the turn as the log gets it: with what it follows, drops and continues."""
    history = view.history()
    known = {message["id"] for message in history}
    history[:0] = [message for message in turn.get("earlier", ()) if message["id"] not in known]
    if (drops := view.log.dropped_by(turn)) is not None:
        first_dropped = index_of(history, drops)
        if first_dropped is None and "drops" in turn:
            raise stale("an edit of a message that is gone")
        history = history[:first_dropped]
    question = turn["question"]
    index = index_of(history, question["id"])
    own = None if index is None else history[index]
    if own is not None and own["role"] != question["role"]:
        raise BadTurn(f"a question must not have the id of another role's message, got {reprlib.repr(own['id'])}")
    if question["role"] == "assistant":
        turn |= await continuing.continuation(view, turn, own)
    else:
        if own is not None:
            turn["drops"] = own["id"]
        if view.options.generate_message_id is not None:
            turn["messageId"] = str(await call_app(view.options.generate_message_id))
    shown = [message for message in without_empty(history[:index]) if message["role"] != "system"]
    turn["after"] = shown[-1]["id"] if shown else None
    return turn


async def _append(view: ChatView, turn: Json) -> None:
    answer = view.streams.answer(turn["id"])
    await answer.create()
    if turn.get("skipsAnswer"):
        await answer.stop()
    try:
        await view.read()  # `load` may have taken long enough for a deletion, and a new log
        await view.append(turn)
    except LogGone:
        await streams.remove(answer)
        raise
    if turn["id"] not in view.log.turns:
        await answer.stop()
        raise stale("a message that another turn has continued")
    unfinished = [each for each in view.log.turns if each in view.running or each not in view.log.answers]
    for dropped in filter(view.log.is_overtaken, unfinished):
        await view.streams.answer(dropped).stop()
