"""The built-in app's page, a chat; the backend that it needs; and static/resume.js, which all apps' pages may take.

Only pages on this machine may use the built-in app, because everybody knows its secret. /pusher/auth and the similar
endpoints sign whatever they are asked, so that somebody who tries pusher-js or Laravel Echo needs no backend of their
own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Annotated
from urllib.parse import parse_qsl

import msgspec
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import Route

from riverbus import limits
from riverbus.commands import PublishOnce
from riverbus.core.edge.signatures import sign
from riverbus.core.engine import Engine
from riverbus.edge_messages import App, Event
from riverbus.messages import BusError, ErrorReply, Kind, Reply
from riverbus.runtime.edge import doors, health
from riverbus.runtime.turn import Turn

CHANNEL = "presence-chat"
_STATIC = Path(__file__).with_name("static")
Answer = Callable[[App, bytes], Awaitable[Response]]


class _Line(msgspec.Struct):
    """A line of the chat. `page` and `number` tell a repeated request from a new one."""

    page: Annotated[str, msgspec.Meta(max_length=64)]
    number: int
    name: str
    text: str


def routes(engine: Engine, turn: Turn) -> list[Route]:
    def built_in(request: Request) -> App | None:
        """The built-in app, if there is one and this request may use it."""
        app = next((app for app in engine.edge.apps.values() if app.is_local), None)
        return None if app is None or doors.is_foreign(app, dict(request.headers.raw)) else app

    async def home(request: Request) -> Response:
        if built_in(request) is None or request.scope["root_path"]:  # the chat's own URLs have no prefix
            return health.ok()
        return Response((_STATIC / "chat.html").read_bytes(), media_type="text/html")

    def local(path: str, answer: Answer) -> Route:
        async def endpoint(request: Request) -> Response:
            if (app := built_in(request)) is None:
                return PlainTextResponse("this is only for the built-in app, and for clients on this machine\n", 404)
            body = b""
            async for part in request.stream():
                body += part
                if len(body) > limits.PAGE_EVENT_BYTES_MAX:
                    return PlainTextResponse("this is too long\n", 413)
            return await answer(app, body)

        return Route(path, endpoint, methods=["POST", "OPTIONS"])

    return [
        Route("/", home, methods=health.METHODS),
        local("/chat", partial(_say, engine, turn)),
        local("/pusher/auth", _sign_channel),
        local("/broadcasting/auth", _sign_channel),
        local("/pusher/user-auth", _sign_user),
        Route("/resume.js", partial(_file, "resume.js", "text/javascript")),
        Route("/resume.d.ts", partial(_file, "resume.d.ts", "text/plain")),
    ]


async def _file(name: str, media_type: str, request: Request) -> Response:
    """A script, which pages of any origin may import."""
    headers = {"access-control-allow-origin": "*", "cache-control": "max-age=3600"}
    return Response((_STATIC / name).read_bytes(), media_type=media_type, headers=headers)


class _Waiter:
    """`Written` of core/ports.py, for a coroutine."""

    def __init__(self) -> None:
        self.done: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()

    def written(self, reply: Reply) -> None:
        if not self.done.done():
            self.done.set_result(reply)

    def failed(self, error: BusError) -> None:
        self.written(ErrorReply(str(error)))

    def is_abandoned(self) -> bool:
        return self.done.cancelled()


async def _say(engine: Engine, turn: Turn, app: App, body: bytes) -> Response:
    """Answered when a majority of the nodes has it on disk. The page repeats it until then, with the same number."""
    try:
        line = msgspec.json.decode(body, type=_Line)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        return PlainTextResponse(f"{error}\n", 400)
    channel, key, waiter = app.prefix + CHANNEL.encode(), f"{line.page}-{line.number}", _Waiter()
    payload = msgspec.json.encode(Event("say", msgspec.Raw(msgspec.json.encode(line))))
    turn.enter()
    engine.write(channel, PublishOnce(channel, Kind.PUBLISH, payload, key.encode()), waiter)
    reply = await waiter.done
    if isinstance(reply, ErrorReply):
        return PlainTextResponse(f"{reply.text}\n", 503)
    return JSONResponse({})


async def _sign_channel(app: App, body: bytes) -> Response:
    """Signs for pusher-js. In a presence channel, `user_id` and `name` name the user; the default is the socket id."""
    asked = dict(parse_qsl(body.decode(errors="replace")))
    socket_id, channel = asked.get("socket_id", ""), asked.get("channel_name", "")
    if not channel.startswith("presence-"):
        return _signed(app, f"{socket_id}:{channel}")
    user_id = asked.get("user_id", socket_id)
    member = msgspec.json.encode({"user_id": user_id, "user_info": {"name": asked.get("name", user_id)}}).decode()
    return _signed(app, f"{socket_id}:{channel}:{member}", channel_data=member)


async def _sign_user(app: App, body: bytes) -> Response:
    asked = dict(parse_qsl(body.decode(errors="replace")))
    socket_id = asked.get("socket_id", "")
    user = msgspec.json.encode({"id": asked.get("user_id", socket_id)}).decode()
    return _signed(app, f"{socket_id}::user::{user}", user_data=user)


def _signed(app: App, text: str, **more: str) -> Response:
    return JSONResponse({"auth": f"{app.key}:{sign(app.secret, text)}", **more})
