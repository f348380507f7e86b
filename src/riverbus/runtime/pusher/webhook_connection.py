"""A connection to a webhook, or to an identity provider. webhooks.py imports this module in a thread.

It uses httpx2's transports without its client, which takes as long as they do, and would keep the cookies of one app's
webhook for another's on the same host. Redirects are not followed: they would send a signed body to another URL. Each
connection has its own transport, because a shared one scans all its connections several times for each request.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable, Mapping
from functools import partial
from importlib import import_module
from urllib.request import getproxies, proxy_bypass

import anyio
import certifi
import httpx2

_IMPORTED_ON_USE = ("httpcore2", "anyio.streams.tls", "encodings.idna", "idna.uts46data")


class Connection:
    def __init__(self, url: str, tls: ssl.SSLContext) -> None:
        """Prepares a connection to a webhook's URL.

        The proxy is that of the environment, as with httpx2's client. Raises ValueError and httpx2.InvalidURL.
        """
        self._url = httpx2.URL(url)
        proxies = {} if proxy_bypass(self._url.host) else getproxies()
        proxy = proxies.get(self._url.scheme) or proxies.get("all")
        if proxy is not None and "://" not in proxy:
            proxy = f"http://{proxy}"
        self._transport = httpx2.AsyncHTTPTransport(verify=tls, proxy=proxy)
        self.close = self._transport.aclose

    async def get(self, headers: Mapping[str, str]) -> httpx2.Response:
        """Gets the URL, and returns the response's head. The caller reads the rest, and closes it."""
        return await self._send("GET", headers, None)

    async def post(self, headers: Mapping[str, str], body: bytes) -> httpx2.Response:
        """Posts to the webhook, and returns the response's head. The caller reads the rest, and closes it."""
        return await self._send("POST", headers, body)

    async def _send(self, method: str, headers: Mapping[str, str], body: bytes | None) -> httpx2.Response:
        request = httpx2.Request(method, self._url, headers={"User-Agent": "riverbus", **headers}, content=body)
        if self._url.userinfo:
            next(httpx2.BasicAuth(self._url.username, self._url.password).auth_flow(request))
        return await self._transport.handle_async_request(request)


def connector() -> Callable[[str], Connection]:
    """Loads the trusted certificates, and all that the libraries would import during the first request."""
    for name in _IMPORTED_ON_USE:
        import_module(name)
    anyio.run(anyio.sleep, 0)  # imports its backend for asyncio, which has no public name
    return partial(Connection, tls=_trusted())


def _trusted() -> ssl.SSLContext:
    """Loads the authorities that the environment names, or else Mozilla's: a small system may have none of its own."""
    if file := os.environ.get("SSL_CERT_FILE"):
        return ssl.create_default_context(cafile=file)
    if folder := os.environ.get("SSL_CERT_DIR"):
        return ssl.create_default_context(capath=folder)
    return ssl.create_default_context(cafile=certifi.where())
