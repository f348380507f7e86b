"""Where the server is, its app, and what clients and backends send to it. The words go over the wire as written here,
so that no client library hides what the server does.

Channels and users have names that no other run has: a live server's own are left alone.
"""

from __future__ import annotations

import asyncio
import hmac
import json
import re
import secrets
import ssl
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from hashlib import md5
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

import httpx2
from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import ConnectionClosed

from riverbus.messages.pusher import App

QUIET_S = 1.0  # after so long nothing more is expected
DUE_S = 5.0  # the wait for a message that the protocol promises
_KIND = re.compile(r"(?:#server-to-user-|private-|presence-|encrypted-|cache-)*")

Message = Mapping[str, object]


def sign(secret: str, text: str) -> str:
    return hmac.digest(secret.encode(), text.encode(), "sha256").hex()


class Site(NamedTuple):
    address: str  # http://HOST:PORT
    app: App
    run: str  # stands in all names of this run
    tls: ssl.SSLContext | None = None  # for https, instead of the default

    def own(self, name: str) -> str:
        kind = _KIND.match(name)
        assert kind is not None
        return f"{kind[0]}{self.run}-{name[kind.end() :]}"

    def short(self, text: str) -> str:
        return text.replace(f"{self.run}-", "")

    def http(self, timeout_s: float) -> httpx2.AsyncClient:
        return httpx2.AsyncClient(base_url=self.address, verify=self.tls or True, timeout=timeout_s)


def site_of(url: str, tls: ssl.SSLContext | None = None) -> Site:
    """Reads Pusher's form, http://KEY:SECRET@HOST:PORT/apps/ID. The default app is that of `riverbus dev`.

    Raises ValueError, which does not show the secret.
    """
    parts = urlsplit(url)
    scheme = {"ws": "http", "wss": "https"}.get(parts.scheme, parts.scheme)
    if scheme not in ("http", "https") or not parts.hostname:
        raise ValueError("the URL of a Pusher server must have the form http://KEY:SECRET@HOST:PORT/apps/ID")
    named = re.fullmatch(r"/apps/([^/]+)/?", parts.path)
    if (named is None and parts.path not in ("", "/")) or (parts.username is None) != (parts.password is None):
        raise ValueError("the URL must name its app by KEY:SECRET@ before the host, and /apps/ID after it")
    app = App(
        id=named[1] if named else "1",
        key=unquote(parts.username or "app-key"),
        secret=unquote(parts.password or "app-secret"),
        prefix=b"",
    )
    return Site(
        f"{'https' if tls else scheme}://{parts.netloc.rpartition('@')[2]}", app, f"run{secrets.token_hex(4)}", tls
    )


class Backend:
    """Signs its requests, as the documentation of the HTTP API has it."""

    def __init__(self, client: httpx2.AsyncClient, app: App) -> None:
        self.client = client
        self.app = app

    def signed(self, method: str, path: str, query: Mapping[str, str], body: bytes) -> dict[str, str]:
        known = {"auth_key": self.app.key, "auth_timestamp": f"{time.time():.0f}", "auth_version": "1.0", **query}
        if body:
            known["body_md5"] = md5(body, usedforsecurity=False).hexdigest()
        text = f"{method}\n{path}\n" + "&".join(f"{name}={known[name]}" for name in sorted(known))
        return {**known, "auth_signature": sign(self.app.secret, text)}

    async def post(self, path: str, body: object, headers: Mapping[str, str] | None = None) -> httpx2.Response:
        path, content = f"/apps/{self.app.id}{path}", json.dumps(body).encode()
        query = self.signed("POST", path, {}, content)
        return await self.client.post(path, params=query, content=content, headers=headers)

    async def get(self, path: str, **query: str) -> Any:
        """The answer, or the status of an error."""
        path = f"/apps/{self.app.id}{path}"
        answer = await self.client.get(path, params=self.signed("GET", path, query, b""))
        return answer.json() if answer.status_code == 200 else answer.status_code


class WebClient:
    """`first` is what the server said before anything was asked."""

    def __init__(self, site: Site, connection: ClientConnection, first: dict[str, Any]) -> None:
        self._connection = connection
        self._site = site
        self.first = first
        data = first.get("data")
        self.socket_id = str(json.loads(data).get("socket_id", "")) if isinstance(data, str) else ""

    # --- what it may say ----------------------------------------------------------------------------------------------

    def subscribe(self, channel: str, member: str | None = None) -> dict[str, Any]:
        channel = self._site.own(channel)
        signed = f"{self.socket_id}:{channel}" + (f":{member}" if member else "")
        data = {"channel": channel, "auth": f"{self._site.app.key}:{sign(self._site.app.secret, signed)}"}
        return {"event": "pusher:subscribe", "data": data | ({"channel_data": member} if member else {})}

    def unsubscribe(self, channel: str) -> Message:
        return {"event": "pusher:unsubscribe", "data": {"channel": self._site.own(channel)}}

    def sign_in(self, user: str, secret: str | None = None) -> Message:
        signature = sign(secret or self._site.app.secret, f"{self.socket_id}::user::{user}")
        return {"event": "pusher:signin", "data": {"auth": f"{self._site.app.key}:{signature}", "user_data": user}}

    def client_event(self, channel: str, data: object = 1) -> Message:
        return {"event": "client-a", "channel": self._site.own(channel), "data": data}

    # --- saying it, and hearing ---------------------------------------------------------------------------------------

    async def say(self, *messages: Message | str) -> None:
        for message in messages:
            await self._connection.send(message if isinstance(message, str) else json.dumps(message))

    async def heard(self, due: int = 0) -> str:
        """Returns all that comes before it is quiet. It waits longer for the first `due` messages."""
        said: list[str] = []
        try:
            while True:
                async with asyncio.timeout(DUE_S if len(said) < due else QUIET_S):
                    said.append(in_words(json.loads(await self._connection.recv())))
        except TimeoutError:
            pass
        except ConnectionClosed as end:
            said.append(f"closed {end.rcvd.code if end.rcvd else ''}")
        return self._site.short(", ".join(said)) or "nothing"

    async def join(self, channel: str, member: str | None = None, due: int = 1) -> str:
        await self.say(self.subscribe(channel, member))
        return await self.heard(due)


@asynccontextmanager
async def connected(site: Site, key: str | None = None) -> AsyncIterator[WebClient]:
    url = f"{site.address.replace('http', 'ws', 1)}/app/{key or site.app.key}?protocol=7&client=js&version=8.4.0"
    tls = (site.tls or True) if url.startswith("wss:") else None
    async with connect(url, max_size=None, ssl=tls) as connection:
        yield WebClient(site, connection, json.loads(await connection.recv()))


def in_words(message: dict[str, Any]) -> str:
    data: Any
    event: str
    event, data = message["event"].partition(":")[2] or message["event"], message.get("data")
    if event == "error":
        return f"error {data['code']}"
    if isinstance(data, str) and data[:1] in ("{", "["):
        data = json.loads(data)
    if event == "signin_success":
        data = data["user_data"]  # soketi returns the signature, too
    if event == "subscription_error":
        return f"{event} {data.get('type')} {data.get('status')}"
    more = f" user_id {message['user_id']!r}" if "user_id" in message else ""
    shown = f" {json.dumps(data)}" if data else ""
    return f"{event}{shown}{more}"
