"""The reference of the web port's refusals, from their table."""

from __future__ import annotations

from string import Formatter

from riverbus.messages.refusals import Cause
from tools.reference.markdown import code, table

_INTRODUCTION = """\
# Error codes

When Riverbus rejects a request or a connection on the web port (`http.listen`), it sends an error code along with the
error message. Match on the code in your programs, because codes are stable while messages may change. Later releases
may add new codes.

| kind of rejection | where to find the code |
|---|---|
| an HTTP response, or an empty server-sent events (SSE) stream | the `Riverbus-Error` header, readable cross-origin |
| one read in a [batch](http-streams.md) | `riverbus-error` in the `headers` of that read |
| [`pusher:error`](pusher-errors.md), `pusher:subscription_error`, `riverbus:removed` | `error_code` in the data |
| a record of the [debug log](../use/debugging.md) | `details.error_code`; the record also includes the advice |

In three cases the client does not receive the code:

- If an SSE stream has already started, it ends with a comment that contains only the error message.
- If a client sends an invalid WebSocket frame, it receives only the WebSocket close code.
- `presence_delayed` appears only in the debug log. The same applies to `node_out_of_files` if the client was
  connecting to subscribe to channels.

## All codes

The *status* column shows the status of the HTTP response or of the rejected subscription. The *WebSocket* column shows
the number in the `pusher:error` event or in the close frame. In the *text* column, `<problem>` is a placeholder for a
description of what is wrong.

The *WebSocket* column has two exceptions. If a sign-in or token renewal is rejected, the Pusher code is always 4009.
If an open connection's token expires, or its node loses contact with the quorum, the Pusher code is 4200.
"""


def page() -> str:
    rows = map(_row, sorted(Cause, key=lambda cause: cause.code))
    return f"{_INTRODUCTION}\n{table(('code', 'status', 'WebSocket', 'text', 'what to do'), rows)}"


def _row(cause: Cause) -> tuple[str, ...]:
    parts = [f"{literal}<{name}>" if name else literal for literal, name, _, _ in Formatter().parse(cause.text)]
    text = "".join(parts).replace("`", "")
    return code(cause.code), str(cause.status or ""), str(cause.socket_code or ""), code(text), cause.advice
