"""Takes a client's part in an assistant's message: approvals, claims and its tools' outputs, and requests to resume.

The backend's version of the message counts. A client can change neither its text nor a call's input.
"""

from __future__ import annotations

import asyncio

from riverbus.contrib.ai import calls
from riverbus.contrib.ai.chunks import Json
from riverbus.contrib.ai.history import index_of
from riverbus.contrib.ai.large_messages import read_version, read_whole
from riverbus.contrib.ai.turns import first_message, stale
from riverbus.contrib.ai.view import ChatView
from riverbus.messages.http_streams import FAILURES

_END_WAITS_S = (0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 1.0)


async def wait_for_end(view: ChatView, message_id: str) -> None:
    """Gives a running answer a moment to end. A user may approve a call as soon as its chunk has arrived."""
    for wait_s in _END_WAITS_S:
        if not _is_running(view, message_id):
            return
        await asyncio.sleep(wait_s)
        await view.record_all()


async def continuation(view: ChatView, turn: Json, own: Json | None) -> Json:
    """Returns the fields of a turn whose question is the assistant's. `own` is that message in the history."""
    posted = turn["question"]
    previous = _last_writer(view, posted["id"])
    answer = view.log.answers.get(previous["id"]) if previous else None
    if _is_running(view, posted["id"]) or (previous is not None and answer is None):
        raise stale("a message that is still being written")
    if previous is None or answer is None:
        return {"continues": None, "question": calls.with_responses(await _stored_version(view, own), posted)}
    is_last_and_empty = not answer["message"]["parts"] and previous["id"] == next(reversed(view.log.turns))
    if own is None and not is_last_and_empty:
        raise stale("a message that is gone")
    own = await read_whole(view.streams, own or answer["message"])
    if calls.lacks_results(own, await read_whole(view.streams, answer["message"])):
        raise stale("a message for which the database lacks the result of a call that has run")
    if turn.get("resumes"):
        if answer["end"] not in FAILURES or (await view.journal(previous["id"])).is_unguarded:
            raise stale("a request to resume an answer that has ended for good")
        question = calls.resumable(own, await read_whole(view.streams, first_message(previous)))
    elif answer["end"] == "expired" and not own["parts"] and view.options.load is None:
        question = posted  # only the client still has it
    else:
        question = calls.with_responses(own, posted)
    return {"continues": previous["id"], "continuesAttempt": answer["attempt"], "question": question}


def check_resume(posted: Json, placed: Json) -> None:
    """Raises BadTurn if a client asks to resume one turn, and the placed turn would resume a later one."""
    interrupted = posted.get("resumes") and posted.get("continues")
    if interrupted and interrupted != placed.get("continues"):
        raise stale("a request to resume an answer that has been resumed already")


async def record_outputs(view: ChatView, posted: Json) -> None:
    """Adds the outputs of a client's tools to a recorded answer, without continuing it."""
    history = view.history()
    index = index_of(history, posted["id"])
    writer = _last_writer(view, posted["id"])
    answer = view.log.answers.get(writer["id"]) if writer else None
    if index is None or answer is None:
        return
    own = await read_whole(view.streams, history[index])
    if (message := calls.with_outputs(own, posted)) != own:
        await view.append(answer | {"message": message, "results": answer["results"] + 1})


async def record_claim(view: ChatView, turn_id: str, claim: Json) -> None:
    """Records which client runs a call, unless one has claimed it. Raises BadTurn."""
    if turn_id not in view.log.turns:
        raise stale("a claim for an unknown turn")
    call_id = claim["toolCallId"]
    if view.log.claimant(turn_id, call_id) is None:
        client = await _earlier_claimant(view, view.log.turns[turn_id], call_id) or claim["page"]
        await view.append({"type": "claim", "turn": turn_id, "toolCallId": call_id, "page": client})


async def _earlier_claimant(view: ChatView, turn: Json, call_id: str) -> str | None:
    """Returns the client that has claimed a call which was already waiting when this turn began."""
    for earlier in reversed(list(view.log.turns.values())):
        if earlier["id"] != turn.get("continues"):
            continue
        question = await read_version(view.streams, turn["question"])  # if it is removed, the call may have waited
        if question and not any(it.get("toolCallId") == call_id and calls.may_run(it) for it in question["parts"]):
            return None
        if client := view.log.claimant(earlier["id"], call_id):
            return client
        turn = earlier
    return None


async def _stored_version(view: ChatView, own: Json | None) -> Json:
    """Returns a message that no turn of the log has written. Raises BadTurn."""
    if own is None:
        raise stale("a message that is gone")
    if view.options.load is None:
        return await read_whole(view.streams, own)
    return calls.distrusting_approvals(own, view.options.safe_to_repeat)


def _is_running(view: ChatView, message_id: str) -> bool:
    return any(message["id"] == message_id for message in view.running.values())


def _last_writer(view: ChatView, message_id: str) -> Json | None:
    return next((turn for turn in reversed(view.log.turns.values()) if view.log.answer_id(turn) == message_id), None)
