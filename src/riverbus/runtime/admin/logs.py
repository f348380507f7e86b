"""Sets up the node's log: one line for each event on which an operator would act, and none for a message.

Lines are text on a terminal and JSON elsewhere. They go to standard error. Values whose names sound like secrets are
masked, and tracebacks have no local variables, which may contain passwords. Libraries that use `logging` (such as
asyncio) have their warnings and errors in the same log.
"""

from __future__ import annotations

import logging
import sys
import textwrap
from collections import Counter
from collections.abc import Callable, Mapping, MutableMapping
from typing import Any, TextIO

import structlog

from riverbus.core.access.users import DenialLog
from riverbus.core.model.counters import REASONS, ROUTINE_REASONS
from riverbus.core.model.membership import disk_number_of, name_of
from riverbus.core.model.status import Status
from riverbus.quoting import escaped

SECRET_WORDS = ("password", "secret", "token", "authorization", "credential")
_NOT_SECRET = frozenset({"secret_file"})
_MASK = "***"
_AGAIN_S = 60.0
_ERROR_AGAIN_S = 1.0

Logger = structlog.typing.FilteringBoundLogger
log = structlog.get_logger("riverbus.node")

REFUSALS_SHOWN = 5  # lines a second
GIVEN_UP = {reason: event for reason, event in REASONS.items() if event is not None}
_FORGOTTEN = "a commit index beyond the log"  # a leader names no entry that the follower has not confirmed


def configure(level: str = "info", style: str = "auto", stream: TextIO | None = None) -> None:
    """Sets up the process's log. `style` is auto, text or json. `level` is debug, info, warning or error."""
    target = sys.stderr if stream is None else stream
    is_text = style == "text" or (style == "auto" and target.isatty())
    renderer: structlog.typing.Processor
    if is_text:
        renderer = structlog.dev.ConsoleRenderer(
            colors=target.isatty(),
            pad_event_to=0,
            sort_keys=False,
            exception_formatter=structlog.dev.plain_traceback,
        )
    else:
        renderer = structlog.processors.JSONRenderer()
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=not is_text),
            mask_secrets,
            name_peers,
            structlog.processors.format_exc_info,
            *([_escape_texts] if is_text else []),
            renderer,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(getattr(logging, level.upper())),
        logger_factory=structlog.PrintLoggerFactory(target),
        cache_logger_on_first_use=False,
    )
    logging.basicConfig(handlers=[_Forwarder()], level=logging.WARNING, force=True)


def get(part: str, **values: object) -> Logger:
    """The logger of a part of the node, such as `get("peers", node=2)`. Each line has the part and the values."""
    logger: Logger = structlog.get_logger(part=part, **values)
    return logger


def mask_secrets(logger: object, method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Masks the fields of a log event whose names suggest a secret. It is a structlog processor."""
    for name in event:
        if name not in _NOT_SECRET and any(word in name.lower() for word in SECRET_WORDS):
            event[name] = _MASK
    return event


def name_peers(logger: object, method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Writes a log event's `peer` as `riverbus member list` does: node 3 with its second disk is `3.1`."""
    if isinstance(peer := event.get("peer"), int) and disk_number_of(peer):
        event["peer"] = name_of(peer)
    return event


def _escape_texts(logger: object, method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Escapes control characters in a log event's texts, because clients choose the names in them.

    A traceback is indented, so that none of its lines can pass for an event.
    """
    for name, value in event.items():
        if isinstance(value, str):
            event[name] = textwrap.indent(escaped(value, "\n"), "  ") if name == "exception" else escaped(value)
    return event


class WarningLog:
    """Logs the warnings of a node's status when they begin, and when their text changes, at most once a minute."""

    def __init__(self, time: Callable[[], float]) -> None:
        self._time = time
        self._said: dict[str, tuple[str, float]] = {}  # by subject

    def poll(self, warnings: Mapping[str, str]) -> None:
        now = self._time()
        for subject, text in warnings.items():
            said, at = self._said.get(subject, ("", now - _AGAIN_S))
            if said != text and now - at >= _AGAIN_S:
                self._said[subject] = (text, now)
                log.warning(text)
        for subject, (_, at) in list(self._said.items()):
            if subject not in warnings and now - at >= _AGAIN_S:
                del self._said[subject]
                log.info(f"warning cleared: {subject}")


class CommandErrorLog:
    """Logs the internal errors that have failed only their command, at most once a second for each command."""

    def __init__(self, time: Callable[[], float]) -> None:
        self._time = time
        self._totals: Counter[str] = Counter()
        self._quiet_until: dict[str, float] = {}

    def report(self, command_name: str, error: Exception) -> None:
        now = self._time()
        self._totals[command_name] += 1
        if now >= self._quiet_until.get(command_name, now):
            self._quiet_until[command_name] = now + _ERROR_AGAIN_S
            total = self._totals[command_name]
            log.error("a command has failed with an internal error", command=command_name, total=total, exc_info=error)


class _Forwarder(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        logger = structlog.get_logger(part=record.name)
        logger.log(record.levelno, record.getMessage(), exc_info=record.exc_info or None)


class Watch:
    """Logs what has changed at a node. docs/reference/log-events.md explains each line.

    It compares the node's status once a second. So no hot path has to log, and many clients can't fill the log: there
    is at most one line a second for each kind of event.
    """

    def __init__(self, free_bytes: Callable[[], int]) -> None:
        self._free_bytes = free_bytes
        self._before = Status()
        self._unready_since = 0.0
        self._refused: dict[int, int] = {}  # by the number of the entry in ACL LOG: how often
        self._refused_total = 0
        self._has_forgotten = False

    def poll(self, status: Status, now: float, denials: DenialLog, last_dropped: Mapping[str, str]) -> None:
        """Logs what has changed since the last status.

        `denials` and `last_dropped` name clients, which the status does not.
        """
        before, self._before = self._before, status
        if status.disk_full and not before.disk_full:
            reason = status.why_disk_full
            log.error("the disk is full: publishes are refused", reason=reason, free_bytes=self._free_bytes())
        elif before.disk_full and not status.disk_full:
            log.info("the disk has free space again: publishes are accepted")
        self._log_readiness(status, before, now)
        if not self._has_forgotten and str(status.last_bad_message).endswith(_FORGOTTEN):
            self._has_forgotten = True
            log.error("this node has lost log entries that it acknowledged: its data directory may be an old copy")
        led = status.led_shards
        if gained := sorted(led - before.led_shards):
            log.info("this node leads more shards", shards=gained, leads=len(led))
        if lost := sorted(before.led_shards - led):
            log.info("this node leads fewer shards", shards=lost, leads=len(led))
        self._log_refusals(denials)
        for reason, event in GIVEN_UP.items():
            if more := status.sessions.dropped.get(reason, 0) - before.sessions.dropped.get(reason, 0):
                write = log.info if reason in ROUTINE_REASONS else log.warning
                write(event, count=more, client=last_dropped.get(reason), reason=reason)

    def _log_readiness(self, status: Status, before: Status, now: float) -> None:
        if status.reasons and not before.reasons:
            self._unready_since = now
            if status.is_gateway:
                log.warning("this edge cannot take writes", reasons=status.reasons)
            else:
                log.warning("this node cannot take writes", reasons=status.reasons)
        elif before.reasons and not status.reasons:
            after_s = round(now - self._unready_since, 1)
            if status.is_gateway:
                log.info("this edge takes writes again", after_s=after_s)
            else:
                log.info("this node takes writes again", after_s=after_s)

    def _log_refusals(self, denials: DenialLog) -> None:
        """Logs the refusals that are new in ACL LOG.

        A repeated refusal only raises the count of its first entry there.
        """
        if denials.total == self._refused_total:
            return
        more, self._refused_total = denials.total - self._refused_total, denials.total
        before, self._refused = self._refused, {entry.number: entry.count for entry in denials}
        refused = [entry for entry in denials if entry.count > before.get(entry.number, 0)]
        for entry in refused[:REFUSALS_SHOWN]:
            count = entry.count - before.get(entry.number, 0)
            more -= count
            event = (
                "a login was refused"
                if entry.reason == "auth"
                else f"a client was denied access to this {entry.reason}"
            )
            address = next((part[5:] for part in entry.client.split() if part.startswith("addr=")), "")
            object_ = entry.object.decode(errors="replace")
            log.warning(event, count=count, user=entry.user, address=address, object=object_)
        if more:
            log.warning("more requests were denied: see ACL LOG", count=more)
