"""The parsers of BUS.OUTBOX, and its rows of the table."""

from __future__ import annotations

from functools import partial

from riverbus import limits
from riverbus.commands import OutboxForget, OutboxHeader, OutboxList, OutboxProblem, OutboxPublish, OutboxRun
from riverbus.wire.redis.parsing import CommandError, LimitError, integer, text_of, writable_key, wrong_arity
from riverbus.wire.redis.row import container, row

_ROWS_AT = 8  # the position of the first row's id among the arguments
_ROW_WORDS = 3


def parse_publish(args: list[bytes]) -> OutboxPublish:
    """BUS.OUTBOX PUBLISH outbox batch token NEXT|RESET oldest_ms refused_count [row_id channel message ...]"""
    outbox, batch, token, order, oldest_ms, refused_count = args[2:_ROWS_AT]
    if order.upper() not in (b"NEXT", b"RESET"):
        raise CommandError(f"ERR the word after the token must be NEXT or RESET, got '{text_of(order)}'")
    header = OutboxHeader(
        outbox=_name(outbox),
        batch=_number("batch", batch, 1),
        token=_sized("token", token, limits.RECEIPT_TOKEN_BYTES_MAX),
        is_reset=order.upper() == b"RESET",
        oldest_ms=_number("oldest_ms", oldest_ms, 0),
        refused_count=_number("refused_count", refused_count, 0),
    )
    return OutboxPublish(header, _runs(args[_ROWS_AT:]))


def parse_forget(args: list[bytes]) -> OutboxForget:
    return OutboxForget(_name(args[2]))


def parse_problem(args: list[bytes]) -> OutboxProblem:
    problem = args[3] and _sized("problem", args[3], limits.SQL_OUTBOX_PROBLEM_BYTES_MAX)
    return OutboxProblem(_name(args[2]), problem)


def _runs(words: list[bytes]) -> list[OutboxRun]:
    """Parses a batch's rows, and joins the consecutive ones of a channel."""
    count, rest = divmod(len(words), _ROW_WORDS)
    if rest:
        raise wrong_arity("bus.outbox|publish")
    if count > limits.RECEIPT_ROWS_MAX:
        raise LimitError(f"ERR a batch must have at most {limits.RECEIPT_ROWS_MAX} rows, got {count}")
    if (size := sum(map(len, words))) > limits.MESSAGE_BYTES_MAX:
        raise LimitError(f"ERR a batch must have at most {limits.MESSAGE_BYTES_MAX} bytes, got {size}")
    runs: list[OutboxRun] = []
    for at in range(0, len(words), _ROW_WORDS):
        id_text, channel, payload = words[at : at + _ROW_WORDS]
        try:
            row_id = integer(id_text)
        except CommandError:
            raise CommandError(f"ERR row_id must be an integer, got '{text_of(id_text)}'") from None
        if runs and runs[-1].channel == channel:
            runs[-1].row_ids.append(row_id)
            runs[-1].payloads.append(payload)
        else:
            runs.append(OutboxRun(writable_key(channel), [row_id], [payload]))
    return runs


def _name(argument: bytes) -> bytes:
    """Checks the name of an outbox. It has to be text, because it labels metrics."""
    try:
        argument.decode()
    except UnicodeDecodeError:
        raise CommandError(f"ERR outbox must be UTF-8, got '{text_of(argument)}'") from None
    return _sized("outbox", argument, limits.RECEIPT_NAME_BYTES_MAX)


def _sized(what: str, argument: bytes, bytes_max: int) -> bytes:
    if not 0 < len(argument) <= bytes_max:
        raise LimitError(f"ERR {what} must have 1 to {bytes_max} bytes, got {len(argument)}")
    return argument


def _number(what: str, argument: bytes, least: int) -> int:
    return integer(argument, f"ERR {what} must be an integer of {least} or more, got '{text_of(argument)}'", least)


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_bus = partial(row, group="bus")

OUTBOX = container(_bus, "bus.outbox", "0.7.0", "What relays publish from the outbox tables of databases.", [
    _bus(parse_publish, "pubsub noscript", "0.7.0", "O(N) over the messages and the receivers",
         "Publish a numbered batch of rows. Each batch has one effect.",
         "<outbox> <batch> <token> NEXT|RESET <oldest_ms> <refused_count> [<row_id> <channel> <message> ...]"),
    _bus(OutboxList(), "pubsub noscript", "0.7.0", "O(N) over the outboxes",
         "The outboxes, each with its last batch and its relay's last report."),
    _bus(parse_forget, "pubsub noscript", "0.7.0", "O(1)", "Delete the receipt of a retired outbox.", "<outbox>"),
    _bus(parse_problem, "pubsub noscript", "0.8.0", "O(N) over the outboxes with a problem",
         "Report why a relay cannot work. An empty text withdraws the report.", "<outbox> <problem>"),
])
