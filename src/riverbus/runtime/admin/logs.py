"""Sets up the node's log: one line for each event on which an operator would act, and none for a message.

Lines are text on a terminal and JSON elsewhere. They go to standard error. Values whose names sound like secrets are
masked, and tracebacks have no local variables, which may contain passwords. Libraries that use `logging` (asyncio,
uvicorn) have their warnings and errors in the same log.
"""

from __future__ import annotations

import logging
import sys
import textwrap
from collections.abc import Callable, Mapping, MutableMapping
from typing import Any, TextIO

import structlog

from riverbus.core.model.membership import disk_number_of, name_of
from riverbus.quoting import escaped

SECRET_WORDS = ("password", "secret", "token", "authorization", "credential")
_NOT_SECRET = frozenset({"secret_file"})
_MASK = "***"
_AGAIN_S = 60.0

Logger = structlog.typing.FilteringBoundLogger


def configure(level: str = "info", style: str = "auto", stream: TextIO | None = None) -> None:
    """`style` is auto, text or json. `level` is debug, info, warning or error."""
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
    """A structlog processor."""
    for name in event:
        if name not in _NOT_SECRET and any(word in name.lower() for word in SECRET_WORDS):
            event[name] = _MASK
    return event


def name_peers(logger: object, method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """A structlog processor: node 3 with its second disk is `3.1`, as for `riverbus member list`."""
    if isinstance(peer := event.get("peer"), int) and disk_number_of(peer):
        event["peer"] = name_of(peer)
    return event


def _escape_texts(logger: object, method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Clients choose names. A traceback is indented, so that none of its lines can pass for an event."""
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
        log = structlog.get_logger("riverbus.node")
        for subject, text in warnings.items():
            said, at = self._said.get(subject, ("", now - _AGAIN_S))
            if said != text and now - at >= _AGAIN_S:
                self._said[subject] = (text, now)
                log.warning(text)
        for subject, (_, at) in list(self._said.items()):
            if subject not in warnings and now - at >= _AGAIN_S:
                del self._said[subject]
                log.info(f"no more to say about: {subject}")


class _Forwarder(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        logger = structlog.get_logger(part=record.name)
        logger.log(record.levelno, record.getMessage(), exc_info=record.exc_info or None)
