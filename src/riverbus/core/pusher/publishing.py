"""Publishes a backend's events: one message a channel, and one answer for all.

With an idempotency key, a channel remembers the event for a while (`window` of its rule). The same request may then
come again, at any node, and has no second effect.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeAlias

import msgspec

from riverbus import limits
from riverbus._native import size_of
from riverbus.commands import Command, Publish, PublishOnce
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.model.rules import QUORUM
from riverbus.core.ports.interfaces import Backend
from riverbus.core.ports.writes import NO_KEYS, Write, ack_of, first_error, split
from riverbus.messages import (
    ID_MIN,
    PUBLISH,
    BusError,
    ErrorReply,
    MessageId,
    NotAccepted,
    OutcomeUnknown,
    Reply,
    RunIds,
)
from riverbus.messages.pusher import RESERVED_EVENTS, SOCKET_ID, TRACEPARENT, App, Event, is_target

OnPublished: TypeAlias = Callable[[list[MessageId] | BusError], None]  # an id per channel; 0-0 if it keeps nothing


class BadRequest(Exception):
    """A backend's request can't be carried out. `status` is the HTTP status."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class NewEvent(msgspec.Struct):
    """An event that a backend asks to publish. `socket_id` is the client that must not get it.

    Libraries send null or an empty string for an optional field that is not set.
    """

    name: str
    data: str
    channels: list[str] | None = None
    channel: str | None = None
    socket_id: str | None = None
    info: str | None = None  # which facts about the channels the answer should have
    idempotency_key: str | None = None
    traceparent: str | None = None  # an invalid one is left out, as its standard says

    def targets(self) -> list[str]:
        """Raises BadRequest."""
        names = [self.channel, *(self.channels or ())] if self.channel else self.channels or []
        if not 0 < len(names) <= limits.EVENT_CHANNELS_MAX:
            raise BadRequest(400, f"an event goes to 1 to {limits.EVENT_CHANNELS_MAX} channels")
        for name in names:
            if not is_target(name):
                raise BadRequest(400, f"{_shown(name)} is no name of a channel")
        return list(dict.fromkeys(names))

    def payload(self, data_max: int) -> bytes:
        """Raises BadRequest."""
        if not 0 < len(self.name) <= limits.WEB_EVENT_LENGTH_MAX or self.name.startswith(RESERVED_EVENTS):
            raise BadRequest(400, f"{_shown(self.name)} is no name for an event")
        if self.socket_id and SOCKET_ID.fullmatch(self.socket_id) is None:
            raise BadRequest(400, f"{_shown(self.socket_id)} is no socket_id")
        if len(self.data.encode()) > data_max:
            raise BadRequest(413, f"an event's data has at most {data_max} bytes")
        traceparent = self.traceparent if TRACEPARENT.fullmatch(self.traceparent or "") else None
        data = msgspec.Raw(msgspec.json.encode(self.data))
        return msgspec.json.encode(Event(self.name, data, self.socket_id or None, traceparent=traceparent))


def _shown(name: str) -> str:
    return repr(name[: limits.WEB_CHANNEL_LENGTH_MAX])


def publish(registry: Delivery, app: App, events: Sequence[NewEvent], on_published: OnPublished) -> None:
    """Raises BadRequest before anything is published."""
    messages = []
    for event in events:
        payload, key = event.payload(app.data_max), (event.idempotency_key or "").encode()
        for name in event.targets():
            messages.append(_admit(registry.backend, app.prefix + name.encode(), payload, key, name))
    _submit(registry, messages, on_published)


def publish_one(registry: Delivery, channel: bytes, payload: bytes, key: bytes, on_published: OnPublished) -> None:
    """A message that belongs to no app. The caller has checked the channel's name. Raises BadRequest."""
    _submit(registry, [_admit(registry.backend, channel, payload, key, channel.decode(errors="replace"))], on_published)


def _admit(backend: Backend, channel: bytes, payload: bytes, key: bytes, name: str) -> tuple[Command, str]:
    """The command and its ack. `name` is the channel's name as the caller knows it. Raises BadRequest."""
    if len(key) > limits.IDEMPOTENCY_KEY_BYTES_MAX:
        raise BadRequest(400, f"an idempotency key has at most {limits.IDEMPOTENCY_KEY_BYTES_MAX} bytes")
    command = PublishOnce(channel, PUBLISH, payload, key) if key else Publish(channel, PUBLISH, [payload], "id")
    ack = ack_of(command, backend.view.rule_of) if backend.view.has_special_rules else QUORUM
    if ack is NO_KEYS:
        raise BadRequest(400, f"{name} has durability none: it remembers no idempotency keys")
    if isinstance(ack, ErrorReply):
        raise BadRequest(413, f"a message of {name} has at most {backend.view.rule_of(channel).payload} bytes")
    return command, ack


def _submit(registry: Delivery, messages: Sequence[tuple[Command, str]], on_published: OnPublished) -> None:
    commands, acks = zip(*messages, strict=True)
    done = partial(_on_written, registry, registry.backend.time())
    whole = Write(commands, done, None, on_published, QUORUM, len(commands), sum(map(size_of, commands)))
    for ack, part in split(whole, acks).items():
        part.ack = ack
        registry.backend.submit(part)


def _on_written(registry: Delivery, began: float, write: Write) -> None:
    """The request has failed for certain only if all of its messages have."""
    results = write.results
    error = first_error(results) if write.may_have_errors else None
    registry.counters.count_publishes(len(results), registry.backend.time() - began, error is not None)
    if error is None:
        write.slot(list(map(_id_of, results)))
    elif all(isinstance(each, BusError | ErrorReply) and not isinstance(each, OutcomeUnknown) for each in results):
        write.slot(error if isinstance(error, BusError) else NotAccepted(error.text))
    else:
        write.slot(OutcomeUnknown("some of its channels may have it"))


def _id_of(reply: Reply) -> MessageId:
    if isinstance(reply, bytes):
        return MessageId(*map(int, reply.split(b"-")))
    return reply.first if isinstance(reply, RunIds) else ID_MIN
