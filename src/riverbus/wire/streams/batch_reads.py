"""The JSON of a batch read, which reads several streams in one request. It is no part of Durable Streams."""

from __future__ import annotations

from typing import Annotated

import msgspec

from riverbus import limits
from riverbus.messages.pusher import BadRequest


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
        raise BadRequest(400, f"a POST without a stream's name must be a batch read: {error}") from None
    most = limits.STREAM_BATCH_READS_MAX
    if not 1 <= len(batch.reads) <= most:
        raise BadRequest(400, f"a batch must have 1 to {most} reads, not {len(batch.reads)}")
    for read in batch.reads:
        if read.token is not None and read.token >= len(batch.tokens):
            raise BadRequest(400, f"a read's token must be an index into tokens, not {read.token}")
    return batch


def encode_results(results: list[Result | None]) -> bytes:
    return msgspec.json.encode({"results": results})
