"""A backend's request for a page of a channel's history, and its answer. Both also pass through a gateway's feed."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from riverbus.limits import HISTORY_PAGE_EVENTS_MAX
from riverbus.messages import Message, MessageId


class HistoryQuery(Struct, frozen=True, array_like=True):
    limit: Annotated[int, Meta(ge=1, le=HISTORY_PAGE_EVENTS_MAX)]
    is_newest_first: bool
    cursor: MessageId | None = None  # the page begins beyond this id


class HistoryPage(Struct, array_like=True):
    events: list[Message]  # in the query's direction
    next_cursor: MessageId | None  # None: this is the last page
    last_id: MessageId  # a subscription from here gets exactly the events that are newer than this page
    has_gap: bool  # events that would be on this page may be gone
