"""Publishes a backend's events: one message a channel, and one answer for all.

With an idempotency key, a channel remembers the event for a while (`window` of its rule). The same request may then
come again, at any node, and has no second effect.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

import msgspec

from riverbus import limits
from riverbus.commands import PublishOnce
from riverbus.core.state.rules import NONE
from riverbus.edge_messages import RESERVED_EVENTS, SOCKET_ID, TRACEPARENT, App, Event, is_target
from riverbus.messages import ID_MIN, BusError, ErrorReply, Kind, MessageId, NotAccepted, OutcomeUnknown, Reply

if TYPE_CHECKING:
    from riverbus.core.delivery.subscriber import Delivery

Told: TypeAlias = Callable[[list[MessageId] | BusError], None]  # an id for each channel; 0-0 where nothing is kept


class BadRequest(Exception):
    """A backend's request can't be carried out. `status` is the HTTP status."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class NewEvent(msgspec.Struct):
    """An event that a backend asks to publish. `socket_id` is the page that must not get it."""

    name: str
    data: str
    channels: list[str] = []
    channel: str | None = None
    socket_id: str | None = None
    info: str | None = None  # which facts about the channels the answer should have
    idempotency_key: str | None = None
    traceparent: str | None = None  # an invalid one is left out, as its standard says

    def targets(self) -> list[str]:
        """Raises BadRequest."""
        names = self.channels if self.channel is None else [self.channel, *self.channels]
        if not 0 < len(names) <= limits.EVENT_CHANNELS_MAX:
            raise BadRequest(400, f"an event goes to 1 to {limits.EVENT_CHANNELS_MAX} channels")
        for name in names:
            if not is_target(name):
                raise BadRequest(400, f"{_shown(name)} is no name of a channel")
        return list(dict.fromkeys(names))

    def payload(self, data_max: int) -> bytes:
        """Raises BadRequest."""
        if not 0 < len(self.name) <= limits.PAGE_EVENT_LENGTH_MAX or self.name.startswith(RESERVED_EVENTS):
            raise BadRequest(400, f"{_shown(self.name)} is no name for an event")
        if self.socket_id is not None and SOCKET_ID.fullmatch(self.socket_id) is None:
            raise BadRequest(400, f"{_shown(self.socket_id)} is no socket_id")
        if len(self.data.encode()) > data_max:
            raise BadRequest(413, f"an event's data has at most {data_max} bytes")
        traceparent = self.traceparent if TRACEPARENT.fullmatch(self.traceparent or "") else None
        data = msgspec.Raw(msgspec.json.encode(self.data))
        return msgspec.json.encode(Event(self.name, data, self.socket_id, traceparent=traceparent))


def _shown(name: str) -> str:
    return repr(name[: limits.PAGE_CHANNEL_LENGTH_MAX])


class _Message(NamedTuple):
    channel: bytes
    payload: bytes
    key: bytes
    is_kept: bool


class _Outcomes:
    """Collects the outcome of each message. Then it calls `told` once for all."""

    def __init__(self, count: int, told: Told) -> None:
        self._ids = [ID_MIN] * count
        self._errors: list[BusError] = []
        self._waiting = count
        self._told = told

    def settle(self, at: int, outcome: MessageId | BusError) -> None:
        if isinstance(outcome, BusError):
            self._errors.append(outcome)
        else:
            self._ids[at] = outcome
        self._waiting -= 1
        if not self._waiting:
            self._told(self._error() or self._ids)

    def _error(self) -> BusError | None:
        """The error of the whole request, if there is one."""
        errors = self._errors
        if not errors or (len(errors) == len(self._ids) and not any(isinstance(e, OutcomeUnknown) for e in errors)):
            return errors[0] if errors else None
        return OutcomeUnknown("some of its channels may have it")


class _Waiter:
    """`Published` and `Written` of core/ports.py, for one message."""

    def __init__(self, outcomes: _Outcomes, at: int) -> None:
        self._outcomes = outcomes
        self._at = at

    def published(self, run: MessageId, offset: int, receivers: int) -> None:
        self._outcomes.settle(self._at, run.plus(offset))

    def written(self, reply: Reply) -> None:
        """The reply to a publish with a key. An error means that the channel did not take the message."""
        if isinstance(reply, ErrorReply):
            self.failed(NotAccepted(reply.text))
        else:
            assert isinstance(reply, bytes)
            self._outcomes.settle(self._at, MessageId(*map(int, reply.split(b"-"))))

    def failed(self, error: BusError) -> None:
        self._outcomes.settle(self._at, error)

    def is_abandoned(self) -> bool:
        return False


def publish(registry: Delivery, app: App, events: Sequence[NewEvent], told: Told) -> None:
    """Raises BadRequest before anything is published."""
    _publish(registry, [message for event in events for message in _messages(registry, app, event)], told)


def publish_one(registry: Delivery, channel: bytes, payload: bytes, key: bytes, told: Told) -> None:
    """A message that belongs to no app. The caller has checked the channel's name. Raises BadRequest."""
    _publish(registry, [_message(registry, channel, payload, key, channel.decode(errors="replace"))], told)


def _publish(registry: Delivery, messages: Sequence[_Message], told: Told) -> None:
    backend = registry.backend

    def done(outcome: list[MessageId] | BusError) -> None:
        if not isinstance(outcome, BusError):
            registry.counters.published_messages += len(outcome)
        told(outcome)

    outcomes = _Outcomes(len(messages), done)
    for at, (channel, payload, key, is_kept) in enumerate(messages):
        if not is_kept:
            backend.relay(channel, Kind.PUBLISH, [payload])
            outcomes.settle(at, ID_MIN)
        elif key:
            backend.write(channel, PublishOnce(channel, Kind.PUBLISH, payload, key), _Waiter(outcomes, at))
        else:
            backend.publish(channel, Kind.PUBLISH, [payload], _Waiter(outcomes, at))


def _messages(registry: Delivery, app: App, event: NewEvent) -> list[_Message]:
    payload, key = event.payload(app.data_max), (event.idempotency_key or "").encode()
    return [_message(registry, app.prefix + name.encode(), payload, key, name) for name in event.targets()]


def _message(registry: Delivery, channel: bytes, payload: bytes, key: bytes, name: str) -> _Message:
    """`name` is the channel's name as the caller knows it. Raises BadRequest."""
    backend, is_kept = registry.backend, True
    if len(key) > limits.IDEMPOTENCY_KEY_BYTES_MAX:
        raise BadRequest(400, f"an idempotency key has at most {limits.IDEMPOTENCY_KEY_BYTES_MAX} bytes")
    if backend.has_special_rules:
        rule = backend.rule_of(channel)
        is_kept = rule.durability != NONE
        if len(payload) > rule.payload:
            raise BadRequest(413, f"a message of {name} has at most {rule.payload} bytes")
        if key and not is_kept:
            raise BadRequest(400, f"{name} has durability none: it remembers no idempotency keys")
    return _Message(channel, payload, key, is_kept)
