"""A connection to a webhook, or to an identity provider. webhooks.py imports this module in a thread.

It uses httpx' transports without its client, which takes as long as they do, and would keep the cookies of one app's
webhook for another's on the same host. Redirects are not followed: they would send a signed body to another URL. Each
connection has its own transport, because a shared one scans all its connections several times for each request.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Mapping
from functools import partial
from importlib import import_module
from urllib.request import getproxies, proxy_bypass

import anyio
import httpx

_IMPORTED_ON_USE = ("httpcore", "sniffio", "anyio.streams.tls", "encodings.idna", "idna.uts46data")


class Connection:
    def __init__(self, url: str, tls: ssl.SSLContext) -> None:
        """Prepares a connection to a webhook's URL.

        The proxy is that of the environment, as with httpx' client. Raises ValueError and httpx.InvalidURL.
        """
        self._url = httpx.URL(url)
        proxies = {} if proxy_bypass(self._url.host) else getproxies()
        proxy = proxies.get(self._url.scheme) or proxies.get("all")
        if proxy is not None and "://" not in proxy:
            proxy = f"http://{proxy}"
        self._transport = httpx.AsyncHTTPTransport(verify=tls, proxy=proxy)
        self.close = self._transport.aclose

    async def get(self, headers: Mapping[str, str]) -> httpx.Response:
        """Gets the URL, and returns the response's head. The caller reads the rest, and closes it."""
        return await self._send("GET", headers, None)

    async def post(self, headers: Mapping[str, str], body: bytes) -> httpx.Response:
        """Posts to the webhook, and returns the response's head. The caller reads the rest, and closes it."""
        return await self._send("POST", headers, body)

    async def _send(self, method: str, headers: Mapping[str, str], body: bytes | None) -> httpx.Response:
        request = httpx.Request(method, self._url, headers={"User-Agent": "riverbus", **headers}, content=body)
        if self._url.userinfo:
            next(httpx.BasicAuth(self._url.username, self._url.password).auth_flow(request))
        return await self._transport.handle_async_request(request)


def connector() -> Callable[[str], Connection]:
    """Loads the trusted certificates, and all that the libraries would import during the first request."""
    for name in _IMPORTED_ON_USE:
        import_module(name)
    anyio.run(anyio.sleep, 0)  # imports its backend for asyncio, which has no public name
    return partial(Connection, tls=httpx.create_ssl_context())
