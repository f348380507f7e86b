"""The parsers and command table rows for the publish and subscribe commands.

Each parser validates the arguments of one request and returns a command object from commands/pubsub.py. Each row gives
a command's parser and the metadata that COMMAND reports.
"""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.limits import IDEMPOTENCY_KEY_BYTES_MAX, MESSAGE_BYTES_MAX, PUBLISH_RUN_MESSAGES_MAX
from riverbus.messages import PUBLISH, SPUBLISH
from riverbus.messages.pusher import TRIGGER_PRODUCER
from riverbus.wire.redis.grammar import Arguments, Option, Options, wrong_use
from riverbus.wire.redis.parsing import (
    LimitError,
    checked_body,
    checked_channel,
    checked_pattern,
    integer,
    stream_id,
    writable_key,
)
from riverbus.wire.redis.row import CommandRow, container, row

_SEQUENCE_ERROR = "ERR sequence must be an integer of 0 or more"
_PUBLISH = Options(Option("KEY <key>", is_once=True), Option("EVENT", is_once=True))
_TRIGGER_BYTES = len(TRIGGER_PRODUCER)
_SINCE = Options(Option("SINCE <id>", is_once=True))

# --- publishing -------------------------------------------------------------------------------------------------------


def parse_publish(kind: int, args: list[bytes]) -> commands.Publish:
    """Parses `PUBLISH channel message` or `SPUBLISH channel message`, depending on `kind`."""
    return commands.Publish(_writable(args[1], args[2]), kind, [args[2]])


def parse_bus_publish(args: list[bytes]) -> commands.Publish | commands.PublishOnce | commands.Trigger:
    """Parses `BUS.PUBLISH channel message [KEY key] [EVENT]`.

    The command is like PUBLISH, but replies with the message's ID. KEY is an idempotency key: a retry with the same key
    does not publish again. EVENT marks the message as an app's event.
    """
    channel = _writable(args[1], args[2])
    if len(args) == 3:
        return commands.Publish(channel, PUBLISH, [args[2]], "id")
    options = _PUBLISH.read(args, 3)
    if (key := options.get("key")) is None:
        return commands.Trigger(channel, commands.Publish(channel, PUBLISH, [args[2]], "id"))
    if not 0 < len(key) <= IDEMPOTENCY_KEY_BYTES_MAX:
        raise LimitError(f"ERR idempotency key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes, got {len(key)}")
    once = commands.PublishOnce(channel, PUBLISH, args[2], key)
    return commands.Trigger(channel, once) if "event" in options else once


def parse_bus_publishrun(args: list[bytes]) -> commands.PublishRun | commands.Trigger:
    """Parses `BUS.PUBLISHRUN channel producer sequence message [message ...]`."""
    channel, producer, sequence = args[1:4]
    payloads = tuple(args[4:])
    writable_key(channel)
    if not 0 < len(producer) <= IDEMPOTENCY_KEY_BYTES_MAX:
        raise LimitError(f"ERR producer must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes, got {len(producer)}")
    if len(payloads) > PUBLISH_RUN_MESSAGES_MAX:
        raise LimitError(f"ERR run of {len(payloads)} messages, the limit is {PUBLISH_RUN_MESSAGES_MAX}")
    if (size := sum(map(len, payloads))) > MESSAGE_BYTES_MAX:
        what = "run" if len(payloads) > 1 else "message"
        raise LimitError(f"ERR {what} of {size} bytes, the limit is {MESSAGE_BYTES_MAX}")
    run = commands.PublishRun(channel, producer, integer(sequence, _SEQUENCE_ERROR, 0), payloads)
    return commands.Trigger(channel, run) if producer[:_TRIGGER_BYTES] == TRIGGER_PRODUCER else run


def _writable(channel: bytes, message: bytes) -> bytes:
    checked_body(message, MESSAGE_BYTES_MAX, "message")
    return writable_key(channel)


# --- subscribing ------------------------------------------------------------------------------------------------------


def parse_bus_subscribe(args: list[bytes]) -> commands.BusSubscribe:
    """Parses `BUS.SUBSCRIBE channel [SINCE id]`."""
    since = stream_id(_SINCE.read(args, 2)["since"]) if len(args) > 2 else None
    return commands.BusSubscribe(checked_channel(args[1]), since)


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_pubsub = partial(row, group="pubsub")
_bus = partial(row, group="bus")
_active_channels = partial(Arguments, commands.PubsubChannels, optional=checked_pattern, too_many=wrong_use)
_SUBSCRIBE = "pubsub noscript loading stale"

PUBSUB: list[CommandRow] = [
    _pubsub(partial(parse_publish, PUBLISH), "pubsub loading stale fast", "2.0.0", "O(N) over the receivers",
            "Send a message to a channel, and keep it in the channel's history.", "<channel> <message>", name="publish",
            layout="key value"),
    _pubsub(partial(parse_publish, SPUBLISH), "pubsub loading stale fast", "7.0.0", "O(N) over the receivers",
            "Send a message to a shard channel.", "<channel> <message>", name="spublish", key_flags="not_key",
            layout="key value"),
    _pubsub(Arguments(partial(commands.Subscribe, "channel"), rest=checked_channel), _SUBSCRIBE, "2.0.0",
            "O(N) over the channels", "Get what is published to channels from now on.", "<channel> [<channel> ...]"),
    _pubsub(Arguments(partial(commands.Unsubscribe, "channel"), rest=bytes), _SUBSCRIBE, "2.0.0",
            "O(N) over the channels", "End subscriptions to channels, or all of them.", "[<channel> ...]"),
    _pubsub(Arguments(partial(commands.Subscribe, "pattern"), rest=checked_pattern), _SUBSCRIBE, "2.0.0",
            "O(N) over the patterns", "Get what is published to channels that match patterns.",
            "<pattern> [<pattern> ...]"),
    _pubsub(Arguments(partial(commands.Unsubscribe, "pattern"), rest=bytes), _SUBSCRIBE, "2.0.0",
            "O(N) over the patterns", "End subscriptions to patterns, or all of them.", "[<pattern> ...]"),
    _pubsub(Arguments(partial(commands.Subscribe, "shard"), rest=checked_channel), _SUBSCRIBE, "7.0.0",
            "O(N) over the channels", "Get what is sent to shard channels.", "<channel> [<channel> ...]",
            keys=(1, -1, 1), key_flags="not_key"),
    _pubsub(Arguments(partial(commands.Unsubscribe, "shard"), rest=bytes), _SUBSCRIBE, "7.0.0",
            "O(N) over the channels", "End subscriptions to shard channels, or all of them.", "[<channel> ...]",
            keys=(1, -1, 1), key_flags="not_key"),
    container(_pubsub, "pubsub", "2.8.0", "Who subscribes to what, in the whole cluster.", [
        _pubsub(_active_channels(shard=False), "pubsub loading stale", "2.8.0", "O(N) over the active channels",
                "Channels with subscribers.", "[<pattern>]"),
        _pubsub(commands.PubsubNumpat(), "pubsub loading stale", "2.8.0", "O(1)",
                "How many patterns are subscribed to."),
        _pubsub(Arguments(commands.PubsubNumsub, rest=bytes, shard=False), "pubsub loading stale", "2.8.0",
                "O(N) over the channels asked for", "Subscribers of channels, patterns left out.", "[<channel> ...]"),
        _pubsub(_active_channels(shard=True), "pubsub loading stale", "7.0.0", "O(N) over the active channels",
                "Shard channels with subscribers.", "[<pattern>]"),
        _pubsub(Arguments(commands.PubsubNumsub, rest=bytes, shard=True), "pubsub loading stale", "7.0.0",
                "O(N) over the channels asked for", "Subscribers of shard channels.", "[<shardchannel> ...]"),
    ], layout="_ keys"),
]

BUS: list[CommandRow] = [
    _bus(parse_bus_publish, "pubsub loading stale fast", "0.1.0", "O(N) over the receivers",
         "PUBLISH that answers with the message's id, and has one effect for each key.",
         f"<channel> <message> {_PUBLISH.usage}", name="bus.publish", layout="key value"),
    _bus(parse_bus_publishrun, "pubsub loading stale fast", "0.1.0", "O(N) over the messages and the receivers",
         "Publish messages that their producer has numbered. Each number has one effect.",
         "<channel> <producer> <sequence> <message> [<message> ...]"),
    _bus(parse_bus_subscribe, _SUBSCRIBE, "0.1.0", "O(N) over the messages since the id",
         "Messages with their ids: those after SINCE, then live ones, without a gap.", f"<channel> {_SINCE.usage}"),
    _bus(Arguments(commands.BusUnsubscribe, bytes), _SUBSCRIBE, "0.1.0", "O(1)", "End a BUS.SUBSCRIBE.", "<channel>"),
]
