"""The command objects for publishing, subscribing, and querying subscriptions.

wire/redis/pubsub.py creates these objects, and core/handlers/pubsub.py executes them. The `@command` decorator declares
the facts that other layers need, such as the command's name, its ordering within a pipeline, and its code in the Raft
log (`log`).
"""

from __future__ import annotations

from typing import Annotated, NamedTuple

from riverbus.commands.bounds import NOT_EMPTY, Count, Name, Payloads, ReplyStyle, Value
from riverbus.commands.facts import SUBSCRIBING, WRITE, Command, Order, Reach, Subjects, command, nothing
from riverbus.features import DATABASES_AND_SCRIPTS
from riverbus.messages import XADD, Kind, MessageId

_PREFIXES = {"channel": "", "pattern": "p", "shard": "s"}


def _publish_name(kind: int, style: str) -> str:
    if kind == Kind.XADD:
        return "xadd"
    if style == "id":
        return "bus.publish"
    return "publish" if kind == Kind.PUBLISH else "spublish"


PUBLISH_NAMES = {(int(kind), style): _publish_name(kind, style) for kind in Kind for style in ("receivers", "id")}


def _touched(it: Publish) -> Subjects:
    return Subjects(keys=((it.channel, WRITE),)) if it.kind == XADD else Subjects(channels=(it.channel,))


def _publish_acts_as(it: Publish) -> tuple[str, ...]:
    return ("publish",) if PUBLISH_NAMES[it.kind, it.style] == "bus.publish" else ()


def _its_channel(it: PublishOnce | PublishRun | Trigger | BusSubscribe) -> Subjects:
    return Subjects(channels=(it.channel,))


def _subscribed_to(it: Subscribe) -> Subjects:
    return Subjects(patterns=it.names) if it.space == "pattern" else Subjects(channels=it.names)


@command(
    lambda it: PUBLISH_NAMES[it.kind, it.style],
    Order.WRITE,
    subjects=_touched,
    acts_as=_publish_acts_as,
    log=50,
    reach=Reach.LOG,
    is_plain=True,
    work=lambda it: 1 + len(it.payloads) // 16,
)
class Publish(NamedTuple):
    """One or more consecutive publishes to the same channel, in order.

    The parser merges pipelined publishes, up to PUBLISH_RUN_MESSAGES_MAX and PUBLISH_RUN_BYTES_MAX. `style` selects the
    reply to each payload: "receivers" is the subscriber count (PUBLISH, SPUBLISH), and "id" is the message ID (XADD,
    BUS.PUBLISH). For `Kind.XADD`, each payload is the entry's fields as encoded by `encode_fields`.
    """

    channel: Name
    kind: int
    payloads: Payloads
    style: ReplyStyle = "receivers"


def count_of(command: Command) -> int:
    """Returns how many replies the client expects for a command. A merged `Publish` needs one reply per payload."""
    return len(command.payloads) if isinstance(command, Publish) else 1


@command("bus.publish", Order.WRITE, subjects=_its_channel, acts_as=("publish",), log=40, is_plain=True)
class PublishOnce(NamedTuple):
    """`BUS.PUBLISH channel message KEY idempotency_key`. Replies with the ID, for a duplicate that of the original."""

    channel: Name
    kind: int
    payload: Value
    idempotency_key: Value


@command(
    "bus.publishrun",
    Order.WRITE,
    subjects=_its_channel,
    acts_as=("publish",),
    log=42,
    is_plain=lambda it: len(it.payloads) < 64,
)
class PublishRun(NamedTuple):
    """`BUS.PUBLISHRUN channel producer sequence message [message ...]`: publishes messages numbered by their producer.

    The reply is an array of IDs. A sequence number that was already published is answered with its original ID. If the
    shard can no longer tell whether a number was published, that number is answered with an error.
    """

    channel: Name
    producer: Value
    sequence: Count  # the sequence number of the first payload; the other payloads are numbered consecutively
    payloads: Annotated[tuple[Value, ...], NOT_EMPTY]


@command(
    lambda it: "bus.publishrun" if type(it.write) is PublishRun else "bus.publish",
    Order.WRITE,
    subjects=_its_channel,
    acts_as=("publish",),
)
class Trigger(NamedTuple):
    """A publish that its client has marked as an app's event, so that the app's settings apply. Only `write` is logged.

    BUS.PUBLISH is marked by the option EVENT, and BUS.PUBLISHRUN by a producer that begins with TRIGGER_PRODUCER.
    """

    channel: Name
    write: Publish | PublishOnce | PublishRun


@command(
    "bus.publishrun",
    Order.WRITE,
    subjects=lambda it: Subjects(channels=it.channels),
    acts_as=("publish",),
    log=135,
    level=DATABASES_AND_SCRIPTS,
)
class PublishRuns(NamedTuple):
    """Pipelined BUS.PUBLISHRUN commands with consecutive sequence numbers, as format versions 5 and 6 logged them."""

    channels: tuple[Name, ...]
    producer: Value
    sequence: Count
    runs: Annotated[tuple[Payloads, ...], NOT_EMPTY]  # one list of payloads for each item of `channels`


@command(lambda it: _PREFIXES[it.space] + "subscribe", Order.ALONE, subjects=_subscribed_to, is_for_subscribers=True)
class Subscribe(NamedTuple):
    """SUBSCRIBE, PSUBSCRIBE or SSUBSCRIBE. `space` is "channel", "pattern" or "shard", respectively."""

    space: str
    names: tuple[bytes, ...]


@command(lambda it: _PREFIXES[it.space] + "unsubscribe", Order.ALONE, is_for_subscribers=True)
class Unsubscribe(NamedTuple):
    space: str
    names: tuple[bytes, ...]  # if empty, ends all subscriptions in `space`


@command("bus.subscribe", Order.ALONE, subjects=_its_channel, acts_as=SUBSCRIBING, is_for_subscribers=True, cost_us=30)
class BusSubscribe(NamedTuple):
    """`BUS.SUBSCRIBE channel [SINCE id]`: delivers the messages after `since` and then live ones, with IDs and
    no gap.
    """

    channel: bytes
    since: MessageId | None


@command("bus.unsubscribe", Order.ALONE, subjects=nothing, acts_as=("unsubscribe",), is_for_subscribers=True)
class BusUnsubscribe(NamedTuple):
    channel: bytes


@command(lambda it: "pubsub|shardchannels" if it.shard else "pubsub|channels", cost_us=30)
class PubsubChannels(NamedTuple):
    pattern: bytes | None = None
    shard: bool = False


@command(lambda it: "pubsub|shardnumsub" if it.shard else "pubsub|numsub", subjects=nothing, cost_us=30)
class PubsubNumsub(NamedTuple):
    channels: tuple[bytes, ...]
    shard: bool


@command("pubsub|numpat", cost_us=30)
class PubsubNumpat(NamedTuple): ...
