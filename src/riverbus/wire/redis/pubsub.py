"""Publishing and subscribing: their parsers, which make a command of the arguments, and their rows of the table."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.commands import Command
from riverbus.limits import IDEMPOTENCY_KEY_BYTES_MAX, MESSAGE_BYTES_MAX, PUBLISH_RUN_MESSAGES_MAX
from riverbus.messages import PUBLISH, SPUBLISH
from riverbus.wire.redis.grammar import Arguments, Option, Options
from riverbus.wire.redis.makers import always, container, row
from riverbus.wire.redis.parsing import (
    LimitError,
    checked_body,
    checked_channel,
    checked_pattern,
    integer,
    stream_id,
    writable_key,
    wrong_subcommand_use,
)
from riverbus.wire.redis.row import CommandRow

_SEQUENCE_ERROR = "ERR sequence is not an integer of 0 or more"
_PUBLISH = Options(Option("KEY <key>", is_once=True))
_SINCE = Options(Option("SINCE <id>", is_once=True))

# --- publishing -------------------------------------------------------------------------------------------------------


def parse_publish(args: list[bytes]) -> Command:
    """PUBLISH channel message"""
    return commands.Publish(_writable(args[1], args[2]), PUBLISH, [args[2]])


def parse_spublish(args: list[bytes]) -> Command:
    """SPUBLISH shardchannel message"""
    return commands.Publish(_writable(args[1], args[2]), SPUBLISH, [args[2]])


def parse_bus_publish(args: list[bytes]) -> Command:
    """BUS.PUBLISH channel message [KEY key]: PUBLISH, answered with the message's id; once for each key"""
    channel = _writable(args[1], args[2])
    if len(args) == 3:
        return commands.Publish(channel, PUBLISH, [args[2]], "id")
    key = _PUBLISH.read(args, 3)["key"]
    if not 0 < len(key) <= IDEMPOTENCY_KEY_BYTES_MAX:
        raise LimitError(f"ERR idempotency key of {len(key)} bytes, 1 to {IDEMPOTENCY_KEY_BYTES_MAX} are allowed")
    return commands.PublishOnce(channel, PUBLISH, args[2], key)


def parse_bus_publishrun(args: list[bytes]) -> Command:
    """BUS.PUBLISHRUN channel producer sequence message [message ...]"""
    channel, producer, sequence = args[1:4]
    payloads = tuple(args[4:])
    writable_key(channel)
    if not 0 < len(producer) <= IDEMPOTENCY_KEY_BYTES_MAX:
        raise LimitError(f"ERR producer of {len(producer)} bytes, 1 to {IDEMPOTENCY_KEY_BYTES_MAX} are allowed")
    if len(payloads) > PUBLISH_RUN_MESSAGES_MAX:
        raise LimitError(f"ERR run of {len(payloads)} messages, the limit is {PUBLISH_RUN_MESSAGES_MAX}")
    if (size := sum(map(len, payloads))) > MESSAGE_BYTES_MAX:
        what = "run" if len(payloads) > 1 else "message"
        raise LimitError(f"ERR {what} of {size} bytes, the limit is {MESSAGE_BYTES_MAX}")
    return commands.PublishRun(channel, producer, integer(sequence, _SEQUENCE_ERROR, 0), payloads)


def _writable(channel: bytes, message: bytes) -> bytes:
    checked_body(message)
    return writable_key(channel)


# --- subscribing ------------------------------------------------------------------------------------------------------


def parse_bus_subscribe(args: list[bytes]) -> Command:
    """BUS.SUBSCRIBE channel [SINCE id]"""
    since = stream_id(_SINCE.read(args, 2)["since"]) if len(args) > 2 else None
    return commands.BusSubscribe(checked_channel(args[1]), since)


def parse_pubsub_channels(args: list[bytes]) -> Command:
    """PUBSUB CHANNELS | SHARDCHANNELS [pattern]"""
    shard = args[1].lower() == b"shardchannels"
    if len(args) > 3:
        raise wrong_subcommand_use("pubsub", args[1])
    return commands.PubsubChannels(checked_pattern(args[2]) if len(args) == 3 else None, shard)


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_pubsub = partial(row, group="pubsub")
_bus = partial(row, group="bus")
_SUBSCRIBE = "pubsub noscript loading stale"

PUBSUB: list[CommandRow] = [
    _pubsub("publish", "pubsub loading stale fast", parse_publish, "2.0.0", "O(N) over the receivers",
            "Send a message to a channel, and keep it in the channel's history.", "<channel> <message>",
            layout="key value"),
    _pubsub("spublish", "pubsub loading stale fast", parse_spublish, "7.0.0", "O(N) over the receivers",
            "Send a message to a shard channel.", "<channel> <message>", key_flags="not_key", layout="key value"),
    _pubsub("subscribe", _SUBSCRIBE, Arguments(partial(commands.Subscribe, "channel"), rest=checked_channel), "2.0.0",
            "O(N) over the channels", "Get what is published to channels from now on.", "<channel> [<channel> ...]"),
    _pubsub("unsubscribe", _SUBSCRIBE, Arguments(partial(commands.Unsubscribe, "channel"), rest=bytes), "2.0.0",
            "O(N) over the channels", "End subscriptions to channels, or all of them.", "[<channel> ...]"),
    _pubsub("psubscribe", _SUBSCRIBE, Arguments(partial(commands.Subscribe, "pattern"), rest=checked_pattern), "2.0.0",
            "O(N) over the patterns", "Get what is published to channels that match patterns.",
            "<pattern> [<pattern> ...]"),
    _pubsub("punsubscribe", _SUBSCRIBE, Arguments(partial(commands.Unsubscribe, "pattern"), rest=bytes), "2.0.0",
            "O(N) over the patterns", "End subscriptions to patterns, or all of them.", "[<pattern> ...]"),
    _pubsub("ssubscribe", _SUBSCRIBE, Arguments(partial(commands.Subscribe, "shard"), rest=checked_channel), "7.0.0",
            "O(N) over the channels", "Get what is sent to shard channels.", "<channel> [<channel> ...]",
            keys=(1, -1, 1), key_flags="not_key"),
    _pubsub("sunsubscribe", _SUBSCRIBE, Arguments(partial(commands.Unsubscribe, "shard"), rest=bytes), "7.0.0",
            "O(N) over the channels", "End subscriptions to shard channels, or all of them.", "[<channel> ...]",
            keys=(1, -1, 1), key_flags="not_key"),
    container(_pubsub, "pubsub", "2.8.0", "Who subscribes to what, in the whole cluster.", [
        _pubsub("pubsub|channels", "pubsub loading stale", parse_pubsub_channels, "2.8.0",
                "O(N) over the active channels", "Channels with subscribers.", "[<pattern>]"),
        _pubsub("pubsub|numpat", "pubsub loading stale", always(commands.PubsubNumpat()), "2.8.0", "O(1)",
                "How many patterns are subscribed to."),
        _pubsub("pubsub|numsub", "pubsub loading stale", Arguments(commands.PubsubNumsub, rest=bytes, shard=False),
                "2.8.0", "O(N) over the channels asked for", "Subscribers of channels, patterns left out.",
                "[<channel> ...]"),
        _pubsub("pubsub|shardchannels", "pubsub loading stale", parse_pubsub_channels, "7.0.0",
                "O(N) over the active channels", "Shard channels with subscribers.", "[<pattern>]"),
        _pubsub("pubsub|shardnumsub", "pubsub loading stale", Arguments(commands.PubsubNumsub, rest=bytes, shard=True),
                "7.0.0", "O(N) over the channels asked for", "Subscribers of shard channels.", "[<shardchannel> ...]"),
    ]),
]

BUS: list[CommandRow] = [
    _bus("bus.publish", "pubsub loading stale fast", parse_bus_publish, "0.1.0", "O(N) over the receivers",
         "PUBLISH that answers with the message's id, and has one effect for each key.",
         f"<channel> <message> {_PUBLISH.usage}", layout="key value"),
    _bus("bus.publishrun", "pubsub loading stale fast", parse_bus_publishrun, "0.1.0",
         "O(N) over the messages and the receivers",
         "Publish messages that their producer has numbered. Each number has one effect.",
         "<channel> <producer> <sequence> <message> [<message> ...]"),
    _bus("bus.subscribe", _SUBSCRIBE, parse_bus_subscribe, "0.1.0", "O(N) over the messages since the id",
         "Messages with their ids: those after SINCE, then live ones, without a gap.", f"<channel> {_SINCE.usage}"),
    _bus("bus.unsubscribe", _SUBSCRIBE, Arguments(commands.BusUnsubscribe, bytes), "0.1.0", "O(1)",
         "End a BUS.SUBSCRIBE.", "<channel>"),
]
