"""Keeps the JavaScript package 0.4 from taking an abandoned answer for a whole one.

Its reader throws at the marks "failed" and "cancelled", and yields any other message. Later readers throw at the first
mark of any kind, and send the same requests. So a request that may be from that package gets "failed" after
"abandoned". The second mark is not stored, and has no offset of its own.
"""

from __future__ import annotations

from msgspec.structs import replace

from riverbus.commands.fields import encode_fields
from riverbus.messages import XADD
from riverbus.messages.http_streams import StreamPage
from riverbus.wire.streams.pages import PageEncoder, format_of
from riverbus.wire.streams.requests import Headers

_FAILED = encode_fields([b"streamError", b"failed"])


def may_be_old_reader(headers: Headers) -> bool:
    """True for a request by JavaScript's `fetch` without an Accept of its own, which an `EventSource` has.

    Over plain HTTP a browser sends no Sec-Fetch-Mode.
    """
    is_fetch = b"sec-fetch-mode" in headers or b"accept-language" in headers
    is_javascript = is_fetch or headers.get(b"user-agent", b"").startswith((b"Mozilla/", b"Bun/"))
    return is_javascript and headers.get(b"accept", b"*/*") == b"*/*"


def with_known_failure(page: StreamPage) -> StreamPage:
    """Returns the page, with the second mark if it has the last message of an abandoned JSON stream."""
    facts = page.facts
    if facts is None or facts.end != "abandoned" or format_of(facts.content_type) != "json":
        return page
    has_last_message = page.runs and page.cursor == facts.tail
    return replace(page, runs=[*page.runs, (XADD, facts.tail, [_FAILED])]) if has_last_message else page


class OldReaderEncoder(PageEncoder):
    def page(self, page: StreamPage, cursor: int) -> bytes:
        return super().page(with_known_failure(page), cursor)
