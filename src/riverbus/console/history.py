"""A page of a channel's history, the newest message first: the report `history`. A text may be searched in it.

The node that is asked answers from its own replica, which may be some milliseconds behind the others.
"""

from __future__ import annotations

from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING

from riverbus.commands.fields import decode_fields
from riverbus.console.channels import number_of
from riverbus.console.history_search import matcher
from riverbus.core.delivery.reports import Given, name_of_text, text_of
from riverbus.core.local.state import machine_of
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.state.channels.history import View
from riverbus.limits import (
    HISTORY_EXAMINED_MAX,
    HISTORY_SHOWN_MAX,
    QUANTUM_US,
    TEXT_SHOWN_BYTES,
    TEXT_WHOLE_BYTES,
)
from riverbus.messages import ID_MAX, ID_MIN, SEQ_MAX, Kind, Message, MessageId
from riverbus.quoting import echoed

if TYPE_CHECKING:
    from riverbus.core.sessions.registry import Registry

_SLOTS_MAX = 200
_COUNTED_BYTES_PER_US = 100_000  # counting reads only the summaries of chunks
_KINDS = {int(kind): kind.name.lower() for kind in Kind}


def read(registry: Registry, given: Given) -> Task[object]:
    """Returns a page of a channel's messages, the newest first.

    It takes `channel`; `before` and `after`: ids, neither of them included; `text`: only messages that match
    it (history_search.py); `limit`.

    `next`: there may be more `before` this id. `slots`: also how many messages came when, in so many equal times.
    `newest`: the newest id that was examined, so that a caller can follow a search without repeating it.
    """
    name, text = name_of_text(given.get("channel", "")), given.get("text", "").strip()
    volume = registry.reads.volume
    is_wanted = matcher(text)
    limit = number_of(given, "limit", 50, HISTORY_SHOWN_MAX)
    last = id_of(given["before"]).previous() if "before" in given else ID_MAX
    first = id_of(given["after"]).next() if "after" in given else ID_MIN
    found: list[Message] = []
    newest: str | None = None
    slots, most = number_of(given, "slots", 0, _SLOTS_MAX), HISTORY_EXAMINED_MAX if text else limit + 1
    view, examined = (yield from fetching(volume, partial(_frozen_view, registry, name))), 0
    for page in () if view is None else view.pages(volume, first, last, most, reverse=True):
        if isinstance(page, int):
            yield page
        elif page:
            newest = newest or str(page[0].id)
            examined, last = examined + len(page), page[-1].id
            found += filter(is_wanted, page)
            if len(found) > limit:  # one too many: so there are more
                break
            yield QUANTUM_US
    if len(found) > limit:
        following: MessageId | None = found[limit - 1].id if limit else None
    else:
        following = last if examined == most else None
    return {
        "channel": text_of(name),
        "messages": [_shown(each, TEXT_WHOLE_BYTES if limit == 1 else TEXT_SHOWN_BYTES) for each in found[:limit]],
        "next": None if following is None else str(following),
        "newest": newest,
        "looked_at": examined,
        "added": 0 if view is None else view.channel.added,
        "times": (yield from _times(registry, view, slots)) if slots and view is not None else None,
    }


def _frozen_view(registry: Registry, name: bytes) -> View | None:
    machine = machine_of(registry, name)
    view = machine.view(machine.shown_log(name))
    return None if view is None else view.frozen()


def id_of(text: str) -> MessageId:
    """Parses a message's id: `ms-seq`, or `ms` for the first id of this millisecond. Raises ValueError."""
    ms, _, seq = text.partition("-")
    if not ms.isdecimal() or not (seq or "0").isdecimal() or max(int(ms), int(seq or "0")) > SEQ_MAX:
        raise ValueError(f"an id must be like 1700000000000-0, got {echoed(text)}")
    return MessageId(int(ms), int(seq or "0"))


def _shown(message: Message, size_max: int) -> dict[str, object]:
    """Returns a message as the console shows it, cut to `size_max` bytes.

    It has `text`, or for XADD `fields`: bytes that are no text are shown as `\\xff`. `is_cut`: there is more of it.
    """
    size = len(message.body)
    shown: dict[str, object] = {"id": str(message.id), "kind": _KINDS[message.kind], "bytes": size}
    shown["is_cut"] = size > size_max
    if message.kind == Kind.XADD:
        parts: list[str] = []
        for part in decode_fields(message.body):
            if size_max <= 0:
                break
            parts.append(part[:size_max].decode(errors="backslashreplace"))
            size_max -= len(part) + 1
        shown["fields"] = list(zip(parts[::2], parts[1::2], strict=False))
    else:
        shown["text"] = message.body[:size_max].decode(errors="backslashreplace")
    return shown


def _times(registry: Registry, view: View, slots: int) -> Task[dict[str, object] | None]:
    """How many messages came in each of so many equal times."""
    channel, volume = view.channel, registry.reads.volume
    if not (oldest := (yield from fetching(volume, partial(view.range, ID_MIN, ID_MAX, 1, False)))):
        return None
    first_ms = oldest[0].id.ms
    last_ms = max(channel.last_ms, first_ms + 1)
    below = []
    for slot in range(slots):
        start_ms = min(SEQ_MAX, first_ms + (slot * (last_ms - first_ms) + slots - 1) // slots)
        below.append((yield from fetching(volume, partial(channel.count_below, (start_ms, 0)))))
        yield 20 + min(QUANTUM_US, channel.retained_bytes // _COUNTED_BYTES_PER_US)
    counts = [stop - start for start, stop in pairwise([*below, channel.length])]
    return {"first_ms": first_ms, "last_ms": last_ms, "counts": counts}
