"""Serves the console's files. They need no token: all that the console shows comes from /api/, which asks for one.

The headers isolate the console. It runs and loads nothing but these files, no other site can frame it, and the
browser refuses to make elements out of text (Trusted Types), whatever a message says.
"""

from __future__ import annotations

from pathlib import Path
from zlib import crc32

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

_STATIC = Path(__file__).with_name("static")
_TYPES = {
    ".html": "text/html",
    ".js": "text/javascript",
    ".mjs": "text/javascript",
    ".css": "text/css",
    ".svg": "image/svg+xml",
}
HEADERS = {
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
        "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
    ),
    "referrer-policy": "no-referrer",
    "x-content-type-options": "nosniff",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "cache-control": "no-cache",  # ask whether it has changed: the console must not be older than its node
}


def routes() -> list[Route]:
    """The HTML page at `/`, its other files below /console/."""
    files = {path.name: path for path in _STATIC.iterdir() if path.suffix in _TYPES}
    known: dict[str, bytes] = {}

    async def file(request: Request) -> Response:
        name = request.path_params.get("name", "index.html")
        if name not in files:
            return Response("the console has no such file\n", 404, HEADERS, "text/plain")
        if name not in known:
            known[name] = files[name].read_bytes()
        headers = HEADERS | {"etag": f'"{crc32(known[name]):08x}"'}
        if request.headers.get("if-none-match") == headers["etag"]:
            return Response(status_code=304, headers=headers)
        return Response(known[name], headers=headers, media_type=_TYPES[files[name].suffix])

    return [Route("/", file), Route("/console/{name}", file)]
