"""Publish and subscribe: plain, by pattern, and sharded; in RESP2 and RESP3."""

from __future__ import annotations

from riverbus.conformance.redis.server import Client, Group, Push, Server
from riverbus.conformance.verdicts import holds, same

pubsub = Group("pub/sub")
ORDERED = 500
LARGE = 1 << 20


def subscriber(server: Server, *channels: str, protocol: int = 2, command: str = "SUBSCRIBE") -> Client:
    """Confirmed."""
    client = server.connect(protocol)
    client.send([command, *channels])
    client.some(len(channels))
    return client


@pubsub.check
def confirmations(server: Server) -> None:
    """SUBSCRIBE and UNSUBSCRIBE answer for each channel, with the number of subscriptions that there are then."""
    client, a, b = server.connect(), server.name("a"), server.name("b")
    client.send(["SUBSCRIBE", a, b], ["UNSUBSCRIBE", a])
    same(client.some(3), [["subscribe", a, 1], ["subscribe", b, 2], ["unsubscribe", a, 1]])


@pubsub.check
def channels_and_patterns_are_counted_together(server: Server) -> None:
    """The number in a confirmation is that of channels and patterns."""
    client, channel, pattern = server.connect(), server.name("a"), server.name("*")
    client.send(["SUBSCRIBE", channel], ["PSUBSCRIBE", pattern], ["UNSUBSCRIBE"], ["PUNSUBSCRIBE"])
    wanted = [["subscribe", channel, 1], ["psubscribe", pattern, 2], ["unsubscribe", channel, 1]]
    same(client.some(4), [*wanted, ["punsubscribe", pattern, 0]])


@pubsub.check
def unsubscribe_from_nothing(server: Server) -> None:
    """UNSUBSCRIBE without a subscription is confirmed once, with a null for the channel."""
    same(server.connect()("UNSUBSCRIBE"), ["unsubscribe", None, 0])


@pubsub.check
def a_message(server: Server) -> None:
    """A message names its channel. PUBLISH answers with the number of its receivers."""
    channel = server.name("channel")
    publisher, client = server.connect(), subscriber(server, channel)
    same(publisher("PUBLISH", channel, "hello"), 1)
    same(client.next(), ["message", channel, "hello"])
    same(publisher("PUBLISH", server.name("nobody"), "hello"), 0)


@pubsub.check
def patterns(server: Server) -> None:
    """A pattern with *, ?, [..] or a backslash gets the channels that match, and each message names the pattern."""
    publisher = server.connect()
    for glob, matching, other in (
        ("news.*", "news.a.b", "new"),
        ("h?llo", "hallo", "hllo"),
        ("h[ae]llo", "hello", "hillo"),
        ("h[^e]llo", "hallo", "hello"),
        ("h[a-c]llo", "hbllo", "hdllo"),
        ("a\\*b", "a*b", "aab"),
    ):
        pattern, channel = server.name(glob), server.name(matching)
        client = subscriber(server, pattern, command="PSUBSCRIBE")
        same([publisher("PUBLISH", server.name(other), "no"), publisher("PUBLISH", channel, "yes")], [0, 1])
        same(client.next(), ["pmessage", pattern, channel, "yes"])
        client("PUNSUBSCRIBE")


@pubsub.check
def a_channel_and_its_pattern(server: Server) -> None:
    """Who subscribes to a channel and to a pattern that matches gets a message for each, that of the channel first."""
    channel, pattern = server.name("news"), server.name("n*")
    client = subscriber(server, channel)
    client("PSUBSCRIBE", pattern)
    same(server.connect()("PUBLISH", channel, "x"), 2)
    same(client.some(2), [["message", channel, "x"], ["pmessage", pattern, channel, "x"]])


@pubsub.check
def two_subscriptions_to_one_channel(server: Server) -> None:
    """Who subscribes twice to a channel gets its messages once."""
    channel = server.name("channel")
    client = subscriber(server, channel, channel)
    same(server.connect()("PUBLISH", channel, "x"), 1)
    client.send(["PING"])
    same(client.some(2), [["message", channel, "x"], ["pong", ""]])


@pubsub.check
def order(server: Server) -> None:
    """Messages that are published in a pipeline arrive in their order."""
    channel = server.name("channel")
    client, publisher = subscriber(server, channel), server.connect()
    publisher.send(*(["PUBLISH", channel, number] for number in range(ORDERED)))
    same(publisher.some(ORDERED), [1] * ORDERED)
    same([client.next()[2] for _ in range(ORDERED)], [str(number) for number in range(ORDERED)])


@pubsub.check
def one_order_for_all(server: Server) -> None:
    """Two subscribers see the messages of two publishers in the same order."""
    channel = server.name("channel")
    readers = subscriber(server, channel), subscriber(server, channel, protocol=3)
    publishers = server.connect(), server.connect()
    for number in range(50):
        for publisher in publishers:
            publisher.send(["PUBLISH", channel, number])
    same(readers[0].some(100), readers[1].some(100))


@pubsub.check
def nothing_after_unsubscribe(server: Server) -> None:
    """Once UNSUBSCRIBE is confirmed, no message of the channel comes any more."""
    channel = server.name("channel")
    client = subscriber(server, channel)
    client("UNSUBSCRIBE", channel)
    same(server.connect()("PUBLISH", channel, "x"), 0)
    same(client("PING"), "PONG")


@pubsub.check
def a_subscriber_that_has_gone(server: Server) -> None:
    """A connection that was closed is soon no receiver any more."""
    channel, publisher = server.name("channel"), server.connect()
    subscriber(server, channel).wire.close()
    server.until(lambda: publisher("PUBLISH", channel, "x") == 0, "PUBLISH counts the closed connection no more")


@pubsub.check
def any_bytes(server: Server) -> None:
    """All 256 bytes arrive as they were sent, in messages and in names of channels."""
    everything = bytes(range(256)).decode("utf-8", "surrogateescape")
    channel = server.name(everything)
    client = subscriber(server, channel)
    server.connect()("PUBLISH", channel, everything)
    same(client.next(), ["message", channel, everything])


@pubsub.check
def an_empty_message(server: Server) -> None:
    """A message may be empty."""
    channel = server.name("channel")
    client = subscriber(server, channel)
    server.connect()("PUBLISH", channel, "")
    same(client.next(), ["message", channel, ""])


@pubsub.check
def a_large_message(server: Server) -> None:
    """A message of 1 MiB arrives whole."""
    channel = server.name("channel")
    client = subscriber(server, channel)
    server.connect()("PUBLISH", channel, "0123456789abcdef" * (LARGE // 16))
    holds(client.next()[2] == "0123456789abcdef" * (LARGE // 16), client.heard)


@pubsub.check
def many_channels(server: Server) -> None:
    """One SUBSCRIBE may name a thousand channels."""
    channels = [server.name(str(number)) for number in range(1000)]
    client = server.connect()
    client.send(["SUBSCRIBE", *channels])
    same(client.some(1000)[-1], ["subscribe", channels[-1], 1000])
    server.connect()("PUBLISH", channels[500], "x")
    same(client.next(), ["message", channels[500], "x"])


@pubsub.check
def ping_of_a_subscriber(server: Server) -> None:
    """In RESP2 a subscriber's PING answers in the form of a message: libraries keep connections alive by it."""
    client = subscriber(server, server.name("channel"))
    same([client("PING"), client("PING", "hello")], [["pong", ""], ["pong", "hello"]])


@pubsub.check
def other_commands_of_a_subscriber(server: Server) -> None:
    """In RESP2 a subscriber may only subscribe, PING, QUIT and RESET. The error names what is allowed."""
    client = subscriber(server, server.name("channel"))
    same(
        client.error("GET", server.name("key")),
        "ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this "
        "context",
    )


@pubsub.check
def pushes_of_resp3(server: Server) -> None:
    """In RESP3 messages and confirmations are pushes, and a subscriber may send any command."""
    channel = server.name("channel")
    client = server.connect(3)
    confirmed = client("SUBSCRIBE", channel)
    holds(isinstance(confirmed, Push) and confirmed == ["subscribe", channel, 1], confirmed)
    same([client("PING"), client("GET", server.name("key"))], ["PONG", None])
    server.connect()("PUBLISH", channel, "x")
    message = client.next()
    holds(isinstance(message, Push) and message == ["message", channel, "x"], message)


@pubsub.check
def a_message_to_oneself(server: Server) -> None:
    """In RESP3 a subscriber that publishes to its own channel gets the reply first, and then the message."""
    channel = server.name("channel")
    client = subscriber(server, channel, protocol=3)
    client.send(["PUBLISH", channel, "x"])
    same(client.some(2), [1, ["message", channel, "x"]])


@pubsub.check
def who_is_subscribed(server: Server) -> None:
    """PUBSUB CHANNELS lists channels that have subscribers. PUBSUB NUMSUB counts those, without patterns."""
    channel, nobody, pattern = server.name("channel"), server.name("nobody"), server.name("chan*")
    subscriber(server, channel), subscriber(server, channel), subscriber(server, pattern, command="PSUBSCRIBE")
    client = server.connect()
    same(client("PUBSUB", "NUMSUB", channel, nobody), [channel, 2, nobody, 0])
    same(client("PUBSUB", "CHANNELS", server.name("*")), [channel])
    holds(client("PUBSUB", "NUMPAT") > 0, 0)


sharded = Group("sharded pub/sub")


@sharded.check
def messages_of_shard_channels(server: Server) -> None:
    """SSUBSCRIBE is confirmed with the number of shard channels, and gets what SPUBLISH sends."""
    channel, client = server.name("channel"), server.connect()
    same(client("SSUBSCRIBE", channel), ["ssubscribe", channel, 1])
    same(server.connect()("SPUBLISH", channel, "x"), 1)
    same([client.next(), client("SUNSUBSCRIBE")], [["smessage", channel, "x"], ["sunsubscribe", channel, 0]])


@sharded.check
def shard_channels_stand_alone(server: Server) -> None:
    """PUBLISH does not reach SSUBSCRIBE, and SPUBLISH neither SUBSCRIBE nor patterns, though the name is the same."""
    channel = server.name("channel")
    clients = [
        subscriber(server, channel, command="SSUBSCRIBE"),
        subscriber(server, channel),
        subscriber(server, server.name("*"), command="PSUBSCRIBE"),
    ]
    publisher = server.connect()
    same([publisher("SPUBLISH", channel, "sharded"), publisher("PUBLISH", channel, "plain")], [1, 2])
    same([client.next()[-1] for client in clients], ["sharded", "plain", "plain"])


@sharded.check
def who_is_subscribed_to_shard_channels(server: Server) -> None:
    """PUBSUB SHARDNUMSUB and SHARDCHANNELS know shard channels, and NUMSUB does not count them."""
    channel = server.name("channel")
    subscriber(server, channel, command="SSUBSCRIBE")
    client = server.connect()
    same(client("PUBSUB", "SHARDNUMSUB", channel), [channel, 1])
    same(client("PUBSUB", "SHARDCHANNELS", server.name("*")), [channel])
    same(client("PUBSUB", "NUMSUB", channel), [channel, 0])
