"""Checks the fields of a writer's requests, for Redis' protocol and for HTTP. All raise ValueError."""

from __future__ import annotations

import re
from collections.abc import Mapping

from riverbus import limits
from riverbus.commands import Again, OwnEnd, StreamProducer, WriterTerms
from riverbus.messages.http_streams import LeaseRequest
from riverbus.quoting import echoed

Fields = Mapping[str, bytes]  # the optional ones, by their names in lower case

_ID = re.compile(rb"[\w-]{1,%d}" % limits.WRITER_ID_BYTES_MAX)
_NAME = re.compile(b"[ -~]{0,%d}" % limits.STREAM_HEADER_BYTES_MAX)
_NUMBER = re.compile(b"[0-9]{1,16}")
NUMBER_MAX = 2**53 - 1  # of JavaScript
_AGAIN: dict[bytes, Again] = {b"": "", b"restart": "restart", b"continue": "continue", b"step": "continue"}
_ENDS: dict[bytes, OwnEnd] = {b"complete": "complete", b"failed": "failed", b"cancelled": "cancelled"}


def read_id(value: bytes, of: str) -> bytes:
    if _ID.fullmatch(value) is None:
        raise _invalid(f"the id of a {of} must have 1 to {limits.WRITER_ID_BYTES_MAX} letters, digits, - or _", value)
    return value


def read_number(value: bytes, name: str, least: int = 0, most: int = NUMBER_MAX) -> int:
    if _NUMBER.fullmatch(value) is None or not least <= int(value) <= most:
        raise _invalid(f"{name} must be a whole number from {least} to {most}", value)
    return int(value)


def read_producer(writer: bytes, attempt: bytes, number: bytes) -> StreamProducer:
    """Returns who sends an append. Its numbers begin at 1, because the take counts as 0."""
    return StreamProducer(
        read_id(writer, "writer"),
        read_number(attempt, "the attempt", 1),
        read_number(number, "the request's number", 1),
    )


def read_terms(lease: bytes, fields: Fields, default_ttl_ms: int = limits.WRITER_TTL_MS_DEFAULT) -> WriterTerms:
    name = fields.get("name", b"")
    if _NAME.fullmatch(name) is None:
        raise _invalid(
            f"a writer's name must have at most {limits.STREAM_HEADER_BYTES_MAX} printable ASCII characters", name
        )
    return WriterTerms(
        lease=read_id(lease, "lease"),
        lease_ms=_milliseconds(fields, "lease", limits.LEASE_MS_DEFAULT, limits.LEASE_MS_MIN, limits.LEASE_MS_MAX),
        ttl_ms=_milliseconds(fields, "ttl", default_ttl_ms, 1, 1000 * limits.STREAM_TTL_S_MAX),
        retry_ms=_milliseconds(fields, "retry", 0, 0, limits.LEASE_MS_MAX),
        name=name,
    )


def read_again(fields: Fields) -> Again:
    again = _AGAIN.get(fields.get("again", b"").lower())
    if again is None:
        raise _invalid("again must be restart or continue, or step", fields["again"])
    return again


def read_from_step(fields: Fields) -> bytes:
    """Returns the step that a take repeats, if any. It has its own `again`, which a node without steps refuses."""
    repeats_step = fields.get("again", b"").lower() == b"step"
    if repeats_step != ("step" in fields):
        raise ValueError("again must be step if a step is named, and only then")
    return read_step(fields["step"]) if repeats_step else b""


def read_step(name: bytes) -> bytes:
    if not name or _NAME.fullmatch(name) is None:
        raise _invalid(
            f"a step's name must have 1 to {limits.STREAM_HEADER_BYTES_MAX} printable ASCII characters", name
        )
    return name


def read_end(value: bytes, has_messages: bool) -> OwnEnd:
    end = _ENDS.get(value.lower())
    if end is None:
        raise _invalid("the end must be complete, failed or cancelled", value)
    if has_messages and end != "complete":
        raise _invalid("an end that comes with messages must be complete", value)
    return end


def read_lease_request(lease: bytes, fields: Fields) -> LeaseRequest:
    released = fields["release"].split(b",") if fields.get("release") else []
    if len(released) > limits.LEASE_RELEASES_MAX:
        raise ValueError(f"a request must release at most {limits.LEASE_RELEASES_MAX} writers, got {len(released)}")
    return LeaseRequest(
        lease=read_id(lease, "lease"),
        after=read_number(fields.get("after", b"0"), "after"),
        wait_ms=_milliseconds(fields, "wait", 0, 0, limits.LEASE_WAIT_MS_MAX),
        released=tuple(read_id(writer, "writer") for writer in released),
    )


def _milliseconds(fields: Fields, name: str, default: int, least: int, most: int) -> int:
    return read_number(fields[name], f"{name}, in milliseconds,", least, most) if name in fields else default


def _invalid(rule: str, value: bytes) -> ValueError:
    return ValueError(f"{rule}, got {echoed(value.decode(errors='replace'))}")
