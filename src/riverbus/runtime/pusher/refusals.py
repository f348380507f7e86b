"""Gives the debug log (core/pusher/debug_log.py) the requests that the Pusher port refuses.

The path says whose request it was, also if it has no route. The query may have secrets, and is never kept.
"""

from __future__ import annotations

import re
from urllib.parse import parse_qsl, unquote

from riverbus.core.delivery.reports import text_of
from riverbus.core.journal.web_refusals import NO_APP, WebRefusal
from riverbus.messages.refusals import Reason
from riverbus.runtime.pusher.dispatch import Exchange

_OF_AN_APP = re.compile(r"/(apps?|sse|streams(?!/apps?/)|users|channels)/([^/]*)/?(.*)", re.DOTALL)
_WHAT = {"app": "connection", "sse": "subscription", "streams": "stream"}
_WHAT |= dict.fromkeys(("apps", "users", "channels"), "request")


def note(exchange: Exchange, code: int, reason: Reason) -> None:
    """Records a refused request in its app's debug log.

    Call it within a turn. `code` is an HTTP status, or Pusher's.
    """
    request, pusher = exchange.request, exchange.port.pusher
    path = unquote(request.path)
    if request.is_websocket:
        folder, name, rest = "app", path.rstrip("/").rpartition("/")[2], ""
    elif found := _OF_AN_APP.search(path.removeprefix(exchange.target.prefix)):
        folder, name, rest = found.groups()
    else:
        return  # such as /favicon.ico
    if request.method == "HEAD" and code == 404:
        return  # it asks whether a stream exists
    if _WHAT[folder] == "request":
        app = pusher.by_id.get(name) if folder == "apps" else None
        app = exchange.app or app or pusher.apps.get(dict(parse_qsl(request.query)).get("auth_key", ""))
    else:
        app = exchange.app or pusher.apps.get(name)
    address = str(exchange.port.address_of(exchange))
    refusal = WebRefusal(NO_APP if app is None else app.id, _WHAT[folder], code, reason.cause.code, reason, address)
    refusal.channel = rest if folder == "sse" else ""
    refusal.origin, refusal.request = request.header(b"origin"), f"{request.method} {path}"
    if folder == "streams":
        refusal.stream = text_of(rest.encode(errors="replace"))
        _, grant = exchange.subject or (None, None)
        refusal.user = "" if grant is None else grant.user or ""
    pusher.debug.refuse(app, refusal)
