"""The JSON of a batch read, which reads several streams in one request. It is no part of Durable Streams."""

from __future__ import annotations

from typing import Annotated

import msgspec

from riverbus import limits
from riverbus.messages.pusher import BadRequest
from riverbus.messages.refusals import Cause


class Read(msgspec.Struct):
    name: str  # escaped, as in a path
    offset: str
    token: Annotated[int, msgspec.Meta(ge=0)] | None = None  # an index: most reads share a token, which may be long


class Batch(msgspec.Struct):
    reads: list[Read]
    tokens: list[str] = []


class Result(msgspec.Struct):
    """The response that a GET would have got."""

    status: int
    headers: dict[str, str]
    body: str


def read_batch(body: bytes) -> Batch:
    """Decodes a request's body. Raises BadRequest."""
    try:
        batch = msgspec.json.decode(body, type=Batch)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise BadRequest(Cause.BATCH_READ_INVALID(problem=error)) from None
    most = limits.STREAM_BATCH_READS_MAX
    if not 1 <= len(batch.reads) <= most:
        raise BadRequest(
            Cause.PARAMETER_INVALID(name="reads", rule=f"a list of 1 to {most} reads", got=len(batch.reads))
        )
    for read in batch.reads:
        if read.token is not None and read.token >= len(batch.tokens):
            raise BadRequest(
                Cause.PARAMETER_INVALID(name="a read's token", rule="an index into tokens", got=read.token)
            )
    return batch


def encode_results(results: list[Result | None]) -> bytes:
    return msgspec.json.encode({"results": results})
