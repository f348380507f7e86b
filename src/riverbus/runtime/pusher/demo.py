"""The built-in app's demos, and the chat's backend. Also serves resume.js and live.js, for clients of any app.

Only clients on this machine may use the built-in app, because everybody knows its secret. /pusher/auth and the similar
endpoints sign whatever they are asked, so that somebody who tries pusher-js or Laravel Echo needs no backend of their
own.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Annotated
from urllib.parse import parse_qsl

import msgspec

from riverbus import limits
from riverbus.core.pusher.publishing import BadRequest, publish_one
from riverbus.core.pusher.signatures import sign
from riverbus.messages.pusher import App, Event
from riverbus.messages.refusals import Cause
from riverbus.runtime.config.apps import BUILT_IN
from riverbus.runtime.pusher import origins
from riverbus.runtime.pusher.api import acknowledge, decode
from riverbus.runtime.pusher.demo_answer import Answers
from riverbus.runtime.pusher.dispatch import GET, HEALTH_CHECK, Exchange, Responder, Route, one_by_one
from riverbus.runtime.pusher.responses import HEALTHY, Response, json, text
from riverbus.runtime.turn import Core, Turn

CHANNEL = "presence-chat"
_NO_DEMO = (
    "OK. The demos need the built-in app, which only `riverbus dev` serves, and only without passwords, configured "
    "apps, and added apps with the ID 1 or stream. To add an app of your own, run `riverbus app add`."
)
_STATIC = Path(__file__).with_name("static")
_JS_PACKAGE = Path(__file__).parents[2] / "js"
_IMPORTS_OF_LIVE = "live-view.js", "live-pusher.js", "live-event-source.js", "arguments.js"


class _Line(msgspec.Struct, rename={"sender": "page"}):
    """A line of the chat. `sender` and `number` identify it, so that a repeated request has no second effect."""

    sender: Annotated[str, msgspec.Meta(max_length=64)]
    number: int
    name: str
    text: str


def routes(core: Core, turn: Turn, about: Callable[[], dict[str, object]]) -> list[Route]:
    """Returns the routes of the demos and of the scripts. `about` names this node and its process."""

    def built_in(exchange: Exchange) -> App | None:
        """The built-in app, if there is one and this request may use it."""
        app = core.pusher.built_in
        return None if app is None or origins.is_foreign(app, exchange.request.headers) else app

    def home(exchange: Exchange) -> Response:
        if core.pusher.built_in is None and _is_local_browser(exchange):
            return text(200, _NO_DEMO)
        if built_in(exchange) is None or exchange.target.prefix:  # the chat's own URLs have no prefix
            return HEALTHY
        return _html("chat.html", exchange)

    def authorize(exchange: Exchange) -> None:
        if (app := built_in(exchange)) is None:
            raise BadRequest(Cause.DEMO_ONLY_LOCAL())
        exchange.app = app

    def local(path: str, responder: Responder) -> Route:
        return Route(path, ("POST", "OPTIONS"), one_by_one(responder), limits.WEB_EVENT_BYTES_MAX, authorize)

    answers = Answers(core, turn, about)
    return [
        Route("/", HEALTH_CHECK, one_by_one(home)),
        local("/chat", partial(_say, core, turn)),
        Route("/answer", GET, one_by_one(partial(_html, "answer.html")), authorize=authorize),
        local("/answer/{id}", answers.begin),
        local("/answer/{id}/kill", answers.kill),
        local("/pusher/auth", _sign_channel),
        local("/broadcasting/auth", _sign_channel),
        local("/pusher/user-auth", _sign_user),
        Route("/resume.js", GET, one_by_one(partial(_file, "resume.js", "text/javascript"))),
        Route("/resume.d.ts", GET, one_by_one(partial(_file, "resume.d.ts", "text/plain"))),
        Route("/live.js", GET, one_by_one(partial(_file, "live.js", "text/javascript"))),
        Route("/live.d.ts", GET, one_by_one(partial(_file, "live.d.ts", "text/plain"))),
        *[Route(f"/{name}", GET, one_by_one(partial(_file, name, "text/javascript"))) for name in _IMPORTS_OF_LIVE],
    ]


def _is_local_browser(exchange: Exchange) -> bool:
    headers = exchange.request.headers
    return b"text/html" in headers.get(b"accept", b"") and not origins.is_foreign(BUILT_IN, headers)


def _html(name: str, _: Exchange) -> Response:
    return Response(200, (_STATIC / name).read_bytes(), "text/html; charset=utf-8")


def _file(name: str, media_type: str, _: Exchange) -> Response:
    body = (_JS_PACKAGE / name).read_bytes()
    return Response(200, body, f"{media_type}; charset=utf-8", ("cache-control: max-age=3600",))


def _say(core: Core, turn: Turn, exchange: Exchange) -> None:
    """Publishes a line of the demo chat, and responds when a majority of the nodes has it on disk.

    The chat repeats the request until then, with the same number.
    """
    line = decode(exchange, msgspec.json.Decoder(_Line))
    channel, key = exchange.app.prefix + CHANNEL.encode(), f"{line.sender}-{line.number}"
    payload = msgspec.json.encode(Event("say", msgspec.Raw(msgspec.json.encode(line))))
    turn.enter()
    publish_one(core.registry, channel, payload, key.encode(), partial(acknowledge, exchange))


def _sign_channel(exchange: Exchange) -> Response:
    """Signs for pusher-js. In a presence channel, `user_id` and `name` name the user; the default is the socket id."""
    asked = dict(parse_qsl(exchange.request.body.decode(errors="replace")))
    socket_id, channel = asked.get("socket_id", ""), asked.get("channel_name", "")
    if not channel.startswith("presence-"):
        return _signed(exchange.app, f"{socket_id}:{channel}")
    user_id = asked.get("user_id", socket_id)
    member = msgspec.json.encode({"user_id": user_id, "user_info": {"name": asked.get("name", user_id)}}).decode()
    return _signed(exchange.app, f"{socket_id}:{channel}:{member}", channel_data=member)


def _sign_user(exchange: Exchange) -> Response:
    asked = dict(parse_qsl(exchange.request.body.decode(errors="replace")))
    socket_id = asked.get("socket_id", "")
    user = msgspec.json.encode({"id": asked.get("user_id", socket_id)}).decode()
    return _signed(exchange.app, f"{socket_id}::user::{user}", user_data=user)


def _signed(app: App, signed: str, **more: str) -> Response:
    return json({"auth": f"{app.key}:{sign(app.secret, signed)}", **more})
