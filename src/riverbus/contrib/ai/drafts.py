"""Preserves the text of an interrupted attempt, in case the next attempt produces less.

Restarting an answer removes the earlier attempt's chunks from the stream. If the new attempt then fails or is stopped
early, the user would lose text that was already shown. Before each restart, the longest message so far is therefore
copied to the journal as a *draft*, and outcome.py later chooses between the draft and the stream.

A turn that resumes an answer also discards the unfinished step, so that turn's first draft is the resumed message.
"""

from __future__ import annotations

import json
import secrets
from contextlib import suppress

from riverbus.client.values import StreamGone
from riverbus.contrib.ai import streams
from riverbus.contrib.ai.chunks import Json
from riverbus.contrib.ai.large_messages import read_whole
from riverbus.contrib.ai.outcome import fullest_message, kept_message
from riverbus.contrib.ai.recorder import create_journal
from riverbus.contrib.ai.view import ChatView
from riverbus.limits import MIB

_PIECE_CHARACTERS = MIB


async def keep_draft(view: ChatView, turn: Json) -> None:
    """Copies a turn's message to the journal, unless the journal already has as much."""
    stream = None
    with suppress(StreamGone):  # a trimmed answer has no message to keep
        stream = await streams.read_contents(view.streams.answer(turn["id"]))
    if stream is None or not stream.payloads or stream.end in ("complete", "stopped"):
        return
    journal = await view.journal(turn["id"])
    message = fullest_message(turn, stream.payloads, journal)
    if message == journal.draft or message["parts"] == kept_message(turn, journal)["parts"]:
        return
    await _write(view, turn, message)


async def keep_resumed(view: ChatView, turn: Json) -> None:
    """Copies the message that a turn resumes to the journal, unless the journal already has a draft."""
    resumed = view.log.answers.get(turn.get("continues", ""))
    if resumed is not None and (await view.journal(turn["id"])).draft is None:
        await _write(view, turn, await read_whole(view.streams, resumed["message"]))


async def _write(view: ChatView, turn: Json, message: Json) -> None:
    text = json.dumps(message)
    starts = range(0, len(text), _PIECE_CHARACTERS)
    shared = {"type": "draft", "attempt": 0, "draft": secrets.token_urlsafe(9), "count": len(starts)}
    for index, start in enumerate(starts):
        piece = shared | {"index": index, "text": text[start : start + _PIECE_CHARACTERS]}
        if not await create_journal(view, turn["id"], piece):
            return
