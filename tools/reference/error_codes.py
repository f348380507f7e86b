"""The reference of the web port's refusals, from their table."""

from __future__ import annotations

from string import Formatter

from riverbus.messages.refusals import Cause
from tools.reference.markdown import code, table

_INTRODUCTION = """\
# Error codes

Each refusal of the web port (`http.listen`) has a code. Codes are stable, and later releases may add some. Texts may
change, so match on the code. A node or gateway of 0.5 sends none.

| refusal | where its code is |
|---|---|
| an HTTP response, or an empty event stream | the header `Riverbus-Error`, which other origins may read |
| one read of a [batch](http-streams.md) | `riverbus-error` in its `headers` |
| [`pusher:error`](pusher-errors.md), `pusher:subscription_error`, `riverbus:removed` | `error_code` in its data |
| a record of the [debug log](../use/debugging.md) | `details.error_code`; the record also has the advice |

An event stream that has begun ends with only the text, as a comment. A bad WebSocket frame gets only its close code.
`ban_incomplete`, `presence_delayed`, and `node_out_of_files` for a channel's client are only in the debug log.

## All codes

*Status* is that of an HTTP response or a refused subscription. *WebSocket* is the number in `pusher:error` or the close
frame. Every refused sign-in or renewal has 4009. An open connection gets 4200 if its token lapses or its
node loses the majority. `<problem>` stands for a text that says what is wrong.
"""


def page() -> str:
    rows = map(_row, sorted(Cause, key=lambda cause: cause.code))
    return f"{_INTRODUCTION}\n{table(('code', 'status', 'WebSocket', 'text', 'what to do'), rows)}"


def _row(cause: Cause) -> tuple[str, ...]:
    parts = [f"{literal}<{name}>" if name else literal for literal, name, _, _ in Formatter().parse(cause.text)]
    text = "".join(parts).replace("`", "")
    return code(cause.code), str(cause.status or ""), str(cause.socket_code or ""), code(text), cause.advice
