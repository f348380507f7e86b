"""Makes a node's requests to webhooks and identity providers. webhooks.py imports this module in a thread.

Redirects are not followed: they would send a signed body to another URL. Cookies are not kept: two apps may have their
webhooks on one host. Nothing is decompressed, and no error quotes a URL or an answer.

This client drives h11 itself (http_connection.py). With httpcore2, the transport of httpx2, a request took twice the
CPU time, and the events of a busy site with unbatched webhooks took 1.8 times as long.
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
import h11
from yarl import URL

from riverbus import limits
from riverbus.certificates import client_context
from riverbus.runtime import outgoing
from riverbus.runtime.descriptors import RequestQuota, are_short
from riverbus.runtime.pusher.http_connection import BadAnswer, HttpConnection
from riverbus.runtime.pusher.request_slots import RequestSlots

_IMPORTED_ON_USE = ("encodings.idna", "idna.uts46data")
_IDLE_S = 4.0  # an unused connection is kept so long. Many servers close theirs after 5 s
_OPENED_PER_TURN = 16  # a TLS handshake takes about a millisecond of the loop's time
_PIECES_PER_TURN = 64  # chunks or slices of a body
_DISCARD_PAUSE_S = 0.1  # after so many pieces of a body that nobody needs, so that an endless body costs little
_HEADERS = {"User-Agent": "riverbus", "Accept": "*/*", "Accept-Encoding": "identity"}
_Request = tuple[str, str, Mapping[str, str], bytes | None]  # the method, target, headers and body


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
    """A request's connection, and as much of its response as has arrived."""

    connection: HttpConnection | None = None
    status: int = 0
    body: bytearray = field(default_factory=bytearray)

    def answer(self, error: str = "") -> Answer:
        return Answer(self.status, bytes(self.body), error)

    async def read(self, bytes_max: int, is_needed: bool) -> None:
        """Reads the body, and keeps its start. A success whose body is not needed is read to its end."""
        assert self.connection is not None
        pieces = 0
        while (piece := await self.connection.read()) is not None:
            pieces += 1
            if len(self.body) <= bytes_max:
                self.body += piece
            if len(self.body) > bytes_max and (is_needed or self.status >= 300):
                return
            if not pieces % _PIECES_PER_TURN:
                await asyncio.sleep(0 if is_needed else _DISCARD_PAUSE_S)
        await self.connection.finish()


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
        on_slow_body: Callable[[Answer], None] | None = None,
    ) -> Answer:
        """Sends a request, and reads the answer until it ends or has more than `bytes_max` bytes.

        `timeout_s` starts when the request has a slot. A caller that needs only the status sets `on_slow_body`, which
        is called if the body is still incomplete HOOK_BODY_S after the status. The request continues regardless,
        because many servers cancel a handler whose client disconnects.
        """
        try:
            route = self._route_to(url)
        except ValueError as error:
            return Answer(0, b"", _reason_of(error, None))
        if not await self._slots.acquire(url):
            return Answer(0, b"", f"the node had no file descriptor for the request for {limits.REQUEST_WAIT_S:g} s")
        exchange, slow_body = _Exchange(), None
        try:
            async with asyncio.timeout(timeout_s) as timeout:
                length = {} if body is None else {"Content-Length": str(len(body))}
                request = method, route.target, {**route.headers, **headers, **length}, body
                exchange.status = await self._ask(exchange, route, request)
                if on_slow_body is not None:
                    loop = asyncio.get_running_loop()
                    slow_body = loop.call_later(limits.HOOK_BODY_S, lambda: on_slow_body(exchange.answer()))
                await exchange.read(bytes_max, is_needed=on_slow_body is None)
                return exchange.answer()
        except Exception as error:  # noqa: BLE001 - the caller must always learn the outcome
            reason = (
                f"it did not answer within {timeout_s:g} s" if timeout.expired() else _reason_of(error, route.proxy)
            )
            if isinstance(error, BadAnswer):
                exchange.status = exchange.status or error.status
            outgoing.drop_tracebacks(error)
            return exchange.answer(reason)
        finally:
            if slow_body is not None:
                slow_body.cancel()
            self._release(url, route, exchange)

    async def _ask(self, exchange: _Exchange, route: _Route, request: _Request) -> int:
        """Sends the request on an idle connection or a new one, and returns the response's status."""
        if connection := self._idle.take(route.server):
            exchange.connection = connection
            with suppress(h11.RemoteProtocolError):  # the server may have closed the idle connection just now
                return await connection.ask(*request)
            connection.close()
        async with self._opening:
            await asyncio.sleep(0)
        if self._idle and (self._slots.used + len(self._idle) > self._quota.most or are_short()):
            self._idle.close_oldest()
        connection = exchange.connection = HttpConnection()
        await self._open(connection, route)
        return await connection.ask(*request)

    async def _open(self, connection: HttpConnection, route: _Route) -> None:
        host, port, has_tls = route.first_hop
        await outgoing.connect(connection, host, port, None)
        if has_tls:  # as a separate layer, so that `close` can send close_notify and then drop the socket
            await connection.start_tls(self._tls, host)
        if route.tunnel_headers:
            try:
                status = await connection.ask("CONNECT", route.tunnel_headers["Host"], route.tunnel_headers, None)
            except BadAnswer as error:  # its status is not that of the receiver
                raise _BadProxy(f"the proxy failed: {error}") from None
            if not 200 <= status < 300:
                raise _BadProxy(f"the proxy answered with status {status}")
            await connection.start_tls(self._tls, route.server.host)

    def _release(self, url: str, route: _Route, exchange: _Exchange) -> None:
        """Keeps or closes the connection of a request that has ended, and frees the request's slot."""
        if connection := exchange.connection:
            if exchange.status and connection.is_reusable:
                self._idle.keep(route.server, connection)
            else:
                connection.close()
        self._slots.record(url, has_answered=bool(exchange.status))
        host = route.first_hop.host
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

    def keep(self, server: _Server, connection: HttpConnection) -> None:
        self._by_server.setdefault(server, {})[connection] = None
        self._all[connection] = server, asyncio.get_running_loop().call_later(_IDLE_S, self._close, connection)

    def take(self, server: _Server) -> HttpConnection | None:
        """Returns the most recently used connection to a server that is still usable."""
        while server in self._by_server:
            connection = next(reversed(self._by_server[server]))
            self._remove(connection)
            if connection.is_reusable:
                return connection
            connection.close()
        return None

    def close_oldest(self) -> None:
        self._close(next(iter(self._all)))

    def _close(self, connection: HttpConnection) -> None:
        self._remove(connection)
        connection.close()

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
    file, folder = os.environ.get("SSL_CERT_FILE"), os.environ.get("SSL_CERT_DIR")
    try:
        return client_context(file or (None if folder else certifi.where()), ca_folder=folder or None)
    except ValueError as error:
        raise OSError(f"the trusted certificates cannot be loaded: {error}") from None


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
    proxies = {} if proxy_bypass(f"{url.host}") or proxy_bypass(f"{url.host_subcomponent}:{url.port}") else getproxies()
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
        case h11.RemoteProtocolError():
            return "its answer is incomplete, or is not valid HTTP"
        case h11.LocalProtocolError():
            return "its URL or the app's key contains a character that HTTP does not allow"
        case BadAnswer() | _BadProxy():
            return str(error)
        case ValueError():
            return "its URL, or that of the proxy, is not valid"
    return type(error).__name__
