"""Makes a node's requests to webhooks and identity providers. webhooks.py imports this module in a thread.

Redirects are not followed: they would send a signed body to another URL. Cookies are not kept: two apps may have their
webhooks on one host. Nothing is decompressed, and no error quotes a URL or an answer.

Complete HTTP clients, such as aiohttp, do not report the status of a response that they cannot parse, and a webhook's
status must count regardless. This client therefore drives h11 itself (http_connection.py).
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from base64 import b64encode
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache, partial
from importlib import import_module
from typing import NamedTuple
from urllib.request import getproxies, proxy_bypass

import certifi
from yarl import URL

from riverbus import limits
from riverbus.runtime import outgoing
from riverbus.runtime.descriptors import RequestQuota, are_short
from riverbus.runtime.pusher.http_connection import BadAnswer, HttpConnection, UnsendableRequest
from riverbus.runtime.pusher.request_slots import RequestSlots

_IMPORTED_ON_USE = ("encodings.idna", "idna.uts46data")
_IDLE_S = 4.0  # an unused connection is kept so long. Many servers close theirs after 5 s
_OPENED_PER_TURN = 16  # a TLS handshake takes about a millisecond of the loop's time
_HEADERS = {"User-Agent": "riverbus", "Accept-Encoding": "identity"}


class Answer(NamedTuple):
    """What has come of an answer. It may have both a status and an error, if its body broke off."""

    status: int  # 0 if there was no answer
    body: bytes
    error: str


class _Server(NamedTuple):
    host: str
    port: int
    has_tls: bool


class _Route(NamedTuple):
    server: _Server
    proxy: _Server | None
    target: str
    headers: Mapping[str, str]
    tunnel_headers: Mapping[str, str]  # those of the CONNECT request, if the route needs one

    @property
    def first_hop(self) -> _Server:
        return self.proxy or self.server


@dataclass
class _Exchange:
    """A request, and as much of its response as has arrived."""

    method: str
    route: _Route
    headers: Mapping[str, str]
    body: bytes | None
    connection: HttpConnection | None = None
    status: int = 0
    received: bytearray = field(default_factory=bytearray)

    async def ask(self, connection: HttpConnection) -> None:
        """Sends the request, and waits for the status."""
        self.connection = connection
        headers = {"Accept": "*/*", **self.route.headers, **self.headers}
        if self.body is not None:
            headers["Content-Length"] = str(len(self.body))
        connection.send(self.method, self.route.target, headers, self.body)
        self.status = await connection.read_status()


class _BadProxy(ValueError):
    pass


class HttpClient:
    def __init__(self, tls: ssl.SSLContext, quota: RequestQuota | None = None) -> None:
        self._tls = tls
        self._quota = quota or RequestQuota.for_webhooks()
        self._slots = RequestSlots(self._quota)
        self._idle = _IdleConnections()
        self._opening = asyncio.Semaphore(_OPENED_PER_TURN)
        self._abandoned_lookups: set[str] = set()  # by host. Each still occupies a slot
        self._route_to = lru_cache(limits.REQUEST_URLS_MAX)(_route_to)

    async def request(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: bytes | None,
        *,
        timeout_s: float,
        bytes_max: int,
        body_s: float | None = None,
    ) -> Answer:
        """Sends a request, and reads the answer until it ends or has more than `bytes_max` bytes.

        `timeout_s` starts when the request has a slot. A caller that needs only the status sets `body_s`, which then
        replaces the timeout once the status has arrived.
        """
        try:
            exchange = _Exchange(method, self._route_to(url), headers, body)
        except ValueError as error:
            return Answer(0, b"", _reason_of(error, None))
        if not await self._slots.acquire(url):
            return Answer(0, b"", f"the node had no file descriptor for the request for {limits.REQUEST_WAIT_S:g} s")
        reason = ""
        try:
            async with asyncio.timeout(timeout_s) as timeout:
                connection = await self._ask(exchange)
                if body_s is not None:
                    timeout.reschedule(asyncio.get_running_loop().time() + body_s)
                await connection.read_head()
                is_complete = await connection.read_body(exchange.received, bytes_max, is_needed=body_s is None)
                if is_complete and body and not connection.is_reusable:
                    await connection.close()
        except Exception as error:  # noqa: BLE001 - the caller must always learn the outcome
            is_late = timeout.expired()
            reason = f"it did not answer within {timeout_s:g} s" if is_late else _reason_of(error, exchange.route.proxy)
            _drop_tracebacks(error)
        finally:
            self._release(url, exchange)
        return Answer(exchange.status, bytes(exchange.received), reason)

    async def _ask(self, exchange: _Exchange) -> HttpConnection:
        """Sends the request on an idle connection or a new one, and returns the connection once it has the status."""
        if connection := self._idle.take(exchange.route.server):
            with suppress(BadAnswer):  # the server may have closed the idle connection just now
                await exchange.ask(connection)
                return connection
            connection.abort()
        async with self._opening:
            await asyncio.sleep(0)
        if self._idle and (self._slots.used + len(self._idle) > self._quota.most or are_short()):
            self._idle.close_oldest()
        connection = exchange.connection = HttpConnection()
        await self._open(connection, exchange.route)
        await exchange.ask(connection)
        return connection

    async def _open(self, connection: HttpConnection, route: _Route) -> None:
        host, port, has_tls = route.first_hop
        await outgoing.connect(connection, host, port, self._tls if has_tls else None)
        if route.tunnel_headers:
            connection.send("CONNECT", route.tunnel_headers["Host"], route.tunnel_headers, None)
            if not 200 <= (status := await connection.read_status()) < 300:
                raise _BadProxy(f"the proxy answered with status {status}")
            await connection.read_head()
            await connection.start_tls(self._tls, route.server.host)

    def _release(self, url: str, exchange: _Exchange) -> None:
        """Keeps or closes the connection of a request that has ended, and frees the request's slot."""
        if exchange.connection is not None:
            self._idle.keep_or_abort(exchange.route.server, exchange.connection)
        self._slots.record(url, has_answered=bool(exchange.status))
        host = exchange.route.first_hop.host
        lookup = None if exchange.status or host in self._abandoned_lookups else outgoing.lookups.running(host)
        if lookup is None:
            self._slots.release(url)
            return

        def on_lookup_end(_: object) -> None:
            self._abandoned_lookups.remove(host)
            self._slots.release(url)

        # A lookup cannot be cancelled, and keeps its thread and its sockets until the system's resolver gives up.
        self._abandoned_lookups.add(host)
        asyncio.wrap_future(lookup).add_done_callback(on_lookup_end)

    async def close(self) -> None:
        """Closes the idle connections. The caller first cancels its requests."""
        while self._idle:
            self._idle.close_oldest()
        await asyncio.sleep(0)  # transports release their sockets in the next turn


class _IdleConnections:
    def __init__(self) -> None:
        self._by_server: dict[_Server, dict[HttpConnection, None]] = {}
        self._all: dict[HttpConnection, tuple[_Server, asyncio.TimerHandle]] = {}  # the oldest is the first

    def __len__(self) -> int:
        return len(self._all)

    def keep_or_abort(self, server: _Server, connection: HttpConnection) -> None:
        if not connection.is_reusable:
            connection.abort()
            return
        self._by_server.setdefault(server, {})[connection] = None
        self._all[connection] = server, asyncio.get_running_loop().call_later(_IDLE_S, self._close, connection)

    def take(self, server: _Server) -> HttpConnection | None:
        """Returns the most recently used connection to a server that is still open."""
        while server in self._by_server:
            connection = next(reversed(self._by_server[server]))
            self._remove(connection)
            if connection.is_reusable:
                return connection
        return None

    def close_oldest(self) -> None:
        self._close(next(iter(self._all)))

    def _close(self, connection: HttpConnection) -> None:
        self._remove(connection)
        connection.abort()

    def _remove(self, connection: HttpConnection) -> None:
        server, expiry = self._all.pop(connection)
        expiry.cancel()
        del self._by_server[server][connection]
        if not self._by_server[server]:
            del self._by_server[server]


def client_factory() -> Callable[..., HttpClient]:
    """Loads the trusted certificates, and all that the libraries would import during the first request. It blocks."""
    for name in _IMPORTED_ON_USE:
        import_module(name)
    return partial(HttpClient, _trusted())


def _trusted() -> ssl.SSLContext:
    """Loads the authorities that the environment names, or else Mozilla's: a small system may have none of its own."""
    if file := os.environ.get("SSL_CERT_FILE"):
        return ssl.create_default_context(cafile=file)
    if folder := os.environ.get("SSL_CERT_DIR"):
        return ssl.create_default_context(capath=folder)
    return ssl.create_default_context(cafile=certifi.where())


def _route_to(text: str) -> _Route:
    """Parses a URL, and finds its login and its proxy. Raises ValueError."""
    is_encoded = text.isascii() and " " not in text
    url = URL(text, encoded=is_encoded)  # a signed query must keep its escapes
    server, authority = _server_of(url), url.host_port_subcomponent
    headers = {"Host": f"{authority}", **_HEADERS, **_login_of(url, "Authorization")}
    if (proxy := _proxy_for(url)) is None:
        return _Route(server, None, url.raw_path_qs, headers, {})
    login = _login_of(proxy, "Proxy-Authorization")
    if not server.has_tls:
        return _Route(server, _server_of(proxy), f"http://{authority}{url.raw_path_qs}", headers | login, {})
    tunnel_headers = {"Host": f"{url.host_subcomponent}:{server.port}", **_HEADERS, **login}
    return _Route(server, _server_of(proxy), url.raw_path_qs, headers, tunnel_headers)


def _server_of(url: URL) -> _Server:
    if url.scheme not in ("http", "https") or not url.raw_host or url.port is None:
        raise ValueError("a URL must have a host, and the scheme http or https")
    return _Server(url.raw_host, url.port, url.scheme == "https")


def _login_of(url: URL, header: str) -> dict[str, str]:
    if not url.user and not url.password:
        return {}
    login = f"{url.user or ''}:{url.password or ''}"
    return {header: f"Basic {b64encode(login.encode()).decode()}"}


def _proxy_for(url: URL) -> URL | None:
    """Returns the environment's proxy for a URL."""
    proxies = {} if proxy_bypass(url.host or "") else getproxies()
    text = proxies.get(url.scheme) or proxies.get("all")
    if text is None:
        return None
    proxy = URL(text if "://" in text else f"http://{text}")
    if proxy.scheme not in ("http", "https"):
        raise _BadProxy(f"the proxy's scheme must be http or https, got {proxy.scheme}")
    return proxy


def _reason_of(error: BaseException, proxy: _Server | None) -> str:
    """Describes a failure. The libraries' own messages quote URLs and headers, which may contain secrets."""
    match error:
        case ssl.SSLCertVerificationError():
            return f"certificate verify failed: {error.verify_message}"
        case ssl.SSLError() | socket.gaierror():
            return error.strerror or type(error).__name__
        case OSError():
            cause = f": {os.strerror(error.errno)}" if error.errno else ""
            return f"the node could not connect to {'the proxy' if proxy else 'it'}{cause}"
        case BadAnswer() | UnsendableRequest() | _BadProxy():
            return str(error)
        case ValueError():
            return "its URL, or that of the proxy, is not valid"
    return type(error).__name__


def _drop_tracebacks(error: BaseException | None) -> None:
    """Breaks the cycles between errors and the frames that hold them, which a node may never collect (collector.py)."""
    while error is not None and error.__traceback__ is not None:
        error.__traceback__ = None
        error = error.__cause__ or error.__context__
