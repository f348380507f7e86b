"""Publishes the events that an app's backend sends over HTTP.

An event becomes one message in each of its channels, and the request receives a single response for all messages.

If an event has an idempotency key, each channel remembers the event for the `window` of the channel's rule. During that
time the backend can repeat the request, at any node, without publishing a duplicate.

Requests that arrive together share one `Write` per shard. A request that involves several shards, or a channel that
stores nothing, is submitted separately, so that other requests do not wait for a shard that they do not need.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import Generic, TypeAlias, TypeVar

import msgspec

from riverbus import limits
from riverbus._native import size_of
from riverbus.commands import Publish, PublishOnce
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.model.rules import NONE, QUORUM, ChannelRule
from riverbus.core.ports.writes import NO_KEYS, Result, Write, ack_of, error_of, first_error, split
from riverbus.messages import (
    ID_MIN,
    PUBLISH,
    BusError,
    ErrorReply,
    NotAccepted,
    OutcomeUnknown,
    RunIds,
    names_app,
)
from riverbus.messages.pusher import RESERVED_EVENTS, SOCKET_ID, TRACEPARENT, App, Event, is_target
from riverbus.messages.pusher import BadRequest as BadRequest
from riverbus.messages.refusals import Cause

Outcome: TypeAlias = list[bytes] | BusError  # an id per channel; 0-0 if it keeps nothing
OnPublished: TypeAlias = Callable[[Outcome], None]
Asker = TypeVar("Asker")  # stands for a request
_Message: TypeAlias = Publish | PublishOnce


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
        """Returns the event's channels, each once. Raises BadRequest for an invalid name or number of them."""
        names = [self.channel, *(self.channels or ())] if self.channel else self.channels or []
        if not 0 < len(names) <= limits.EVENT_CHANNELS_MAX:
            raise BadRequest(Cause.EVENT_CHANNELS_INVALID(most=limits.EVENT_CHANNELS_MAX, got=len(names)))
        for name in names:
            if not is_target(name):
                raise BadRequest(Cause.CHANNEL_NAME_INVALID(got=name))
        return list(dict.fromkeys(names)) if self.channels else names

    def payload(self, data_max: int) -> bytes:
        """Validates the event, and encodes it as a channel's message. Raises BadRequest."""
        if not 0 < len(self.name) <= limits.WEB_EVENT_LENGTH_MAX or self.name.startswith(RESERVED_EVENTS):
            raise BadRequest(Cause.EVENT_NAME_INVALID(most=limits.WEB_EVENT_LENGTH_MAX, got=self.name))
        if self.socket_id and SOCKET_ID.fullmatch(self.socket_id) is None:
            raise BadRequest(
                Cause.PARAMETER_INVALID(name="socket_id", rule="an id such as 123.456", got=self.socket_id)
            )
        if len(self.data.encode()) > data_max:
            raise BadRequest(Cause.EVENT_TOO_LARGE(most=data_max, got=len(self.data.encode())))
        traceparent = self.traceparent if self.traceparent and TRACEPARENT.fullmatch(self.traceparent) else None
        data = msgspec.Raw(msgspec.json.encode(self.data))
        return msgspec.json.encode(Event(self.name, data, self.socket_id or None, traceparent=traceparent))


class PartlyRefused(OutcomeUnknown):
    """An app has reached a limit in the middle of a request, so only some of the request's messages were published."""


class _Requests(msgspec.Struct, Generic[Asker]):
    """The messages of some requests, and how many each of them has."""

    commands: list[_Message] = []
    askers: list[Asker] = []
    counts: list[int] = []
    size: int = 0


class Publications(Generic[Asker]):
    """Collects the messages of requests. The caller must `submit` them within the turn."""

    def __init__(self, registry: Delivery, notify: Callable[[Sequence[Asker], Sequence[Outcome]], None]) -> None:
        """Starts with no requests. `notify` gets the outcomes of all requests of a write at once."""
        self._registry = registry
        self._notify = notify
        self._batches = defaultdict[int, _Requests[Asker]](_Requests)  # by shard

    def add(self, app: App, events: Sequence[NewEvent], asker: Asker) -> None:
        """Adds a request's events, as one message for each of their channels.

        Raises BadRequest before anything is published.
        """
        commands: list[_Message] = []
        for event in events:
            payload, key = event.payload(app.data_max), event.idempotency_key
            for name in event.targets():
                channel = app.prefix + name.encode()
                commands.append(
                    _once(channel, payload, key.encode()) if key else Publish(channel, PUBLISH, [payload], "id")
                )
        self.add_commands(commands, app.prefix, asker)

    def add_commands(self, commands: list[_Message], prefix: bytes, asker: Asker) -> None:
        """Adds a request's messages to their shard's batch, or submits them at once if they can't share one.

        The caller knows the channels without `prefix`. Raises BadRequest.
        """
        backend = self._registry.backend
        view, count, size = backend.view, len(commands), sum(map(size_of, commands))
        acks = [_ack(command, view.rule_of, prefix) for command in commands] if view.has_special_rules else ()
        shards = {backend.shard_of(command.channel) for command in commands} if len(view.shards) > 1 else {0}
        shard = shards.pop()
        if shards or NONE in acks:
            self._submit(_Requests(commands, [asker], [count], size), acks)
            return
        batch = self._batches[shard]
        batch.commands += commands
        batch.askers.append(asker)
        batch.counts.append(count)
        batch.size += size
        if len(batch.commands) >= limits.BATCH_COMMANDS_MAX or batch.size >= limits.ENTRY_BYTES_TARGET:
            self._submit(self._batches.pop(shard))

    def submit(self) -> None:
        while self._batches:
            self._submit(self._batches.popitem()[1])

    def _submit(self, batch: _Requests[Asker], acks: Sequence[str] = ()) -> None:
        """Submits a batch, as one write for each kind of acknowledgement.

        Without `acks`, all commands wait for a quorum.
        """
        backend = self._registry.backend
        done = partial(self._on_written, backend.time())
        whole = Write(batch.commands, done, None, batch, QUORUM, len(batch.commands), batch.size)
        for ack, part in split(whole, acks or [QUORUM]).items():
            part.ack = ack
            backend.submit(part)

    def _on_written(self, began: float, write: Write[_Requests[Asker]]) -> None:
        """Reports the ids or the error of each request in a finished write, and counts its publishes."""
        registry, batch, results = self._registry, write.slot, write.results
        seconds, succeeded, end = registry.backend.time() - began, len(results), 0
        ids = [result if type(result) is bytes else _id_of(result) for result in results]
        outcomes: list[Outcome] = []
        for count in batch.counts:
            start, end = end, end + count
            if write.may_have_errors and (error := _error_of(results[start:end])) is not None:
                succeeded -= count
                registry.counters.count_publishes(count, seconds, True)
                outcomes.append(error)
            else:
                outcomes.append(ids[start:end])
        if succeeded:
            registry.counters.count_publishes(succeeded, seconds, False)
        self._notify(batch.askers, outcomes)


def publish(registry: Delivery, app: App, events: Sequence[NewEvent], on_published: OnPublished) -> None:
    """Publishes the events of one request, at once. Raises BadRequest before anything is published."""
    publications = Publications(registry, notify_each)
    publications.add(app, events, on_published)
    publications.submit()


def publish_one(registry: Delivery, channel: bytes, payload: bytes, key: bytes, on_published: OnPublished) -> None:
    """Publishes a message that belongs to no app. The caller has checked the channel's name. Raises BadRequest."""
    publications = Publications(registry, notify_each)
    command = _once(channel, payload, key) if key else Publish(channel, PUBLISH, [payload], "id")
    publications.add_commands([command], b"", on_published)
    publications.submit()


def _once(channel: bytes, payload: bytes, key: bytes) -> PublishOnce:
    """Returns the command that publishes with an idempotency key. Raises BadRequest if the key is too long."""
    if len(key) > limits.IDEMPOTENCY_KEY_BYTES_MAX:
        raise BadRequest(Cause.IDEMPOTENCY_KEY_TOO_LONG(most=limits.IDEMPOTENCY_KEY_BYTES_MAX, got=len(key)))
    return PublishOnce(channel, PUBLISH, payload, key)


def _ack(command: _Message, rule_of: Callable[[bytes], ChannelRule], prefix: bytes) -> str:
    """Returns what the message waits for: NONE or QUORUM, since an id is given only after the commit.

    Raises BadRequest if its channel's rule refuses it.
    """
    if not isinstance(ack := ack_of(command, rule_of), ErrorReply):
        return ack
    name = command.channel.removeprefix(prefix).decode(errors="replace")
    if ack is NO_KEYS:
        raise BadRequest(Cause.IDEMPOTENCY_UNSUPPORTED(channel=name))
    raise BadRequest(Cause.PAYLOAD_TOO_LARGE(name=name, most=rule_of(command.channel).payload))


def notify_each(callbacks: Sequence[OnPublished], outcomes: Sequence[Outcome]) -> None:
    for on_published, outcome in zip(callbacks, outcomes, strict=True):
        on_published(outcome)


def _error_of(results: Sequence[Result]) -> BusError | None:
    """Returns the error of a request with these results, or None.

    A request has failed for certain only if all of its messages have.
    """
    if (error := first_error(results)) is None:
        return None
    errors = [error_of(each) for each in results if isinstance(each, BusError | ErrorReply)]
    is_known = not any(isinstance(each, OutcomeUnknown) for each in errors)
    if is_known and len(errors) == len(results):
        is_typed = isinstance(error, BusError) or isinstance(error_of(error), NotAccepted)
        return error_of(error) if is_typed else NotAccepted(str(error_of(error)))
    if all(map(names_app, errors)):
        return PartlyRefused(str(errors[0]))
    return OutcomeUnknown("some of its channels may have it")


def _id_of(result: Result) -> bytes:
    return (result.first if isinstance(result, RunIds) else ID_MIN).to_bytes()
