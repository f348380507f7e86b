"""Decides which requests a node's admin endpoints answer.

The admin port answers whoever has a token: `admin.token` to read, `admin.operator_token` to change something. Without
`admin.token` everybody who reaches the port may read. Without `admin.operator_token` nobody may change anything there,
on loopback either: any web page that is open on the machine can send requests to loopback. Only operators get names.

The socket in the node's data directory needs no token, because only the node's own user can open it.
"""

from __future__ import annotations

import hmac
from typing import Any, NamedTuple

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response

from riverbus.runtime.admin.readers import for_reader

_UNSET = (
    "this needs the operator's rights: ask the socket in the node's data directory (--data DIR), or set "
    "admin.operator_token\n"
)


class Guard(NamedTuple):
    """One way in: the admin port, or the socket."""

    token: str | None = None
    operator_token: str | None = None
    is_private: bool = False  # only the node's own user can come this way

    def may_read(self, request: Request) -> bool:
        return self.is_private or self.token is None or _has(request, self.token) or self.may_operate(request)

    def may_operate(self, request: Request) -> bool:
        return self.is_private or (self.operator_token is not None and _has(request, self.operator_token))

    def shown(self, request: Request, answer: object) -> Any:
        """What this client may see of an answer. All JSON about a node or an edge passes through here."""
        return answer if self.may_operate(request) else for_reader(answer)

    def rights(self, request: Request) -> dict[str, bool]:
        """What this client may do, so that the console can ask for the right token."""
        return {
            "may_read": self.may_read(request),
            "may_operate": self.may_operate(request),
            "has_operators": self.is_private or self.operator_token is not None,
        }

    def refusal(self, request: Request, is_operation: bool) -> Response | None:
        """The answer to a request that may not be carried out. None: it may."""
        if self.may_operate(request) if is_operation else self.may_read(request):
            return None
        if is_operation and self.operator_token is None:
            return PlainTextResponse(_UNSET, 403)
        name = "admin.operator_token" if is_operation else "admin.token"
        return PlainTextResponse(f"give {name} as a bearer token\n", 401, {"WWW-Authenticate": "Bearer"})


def _has(request: Request, token: str) -> bool:
    given = request.headers.get("authorization", "")
    return hmac.compare_digest(given.encode(), f"Bearer {token}".encode())
