"""What only one kind of server promises.

A server alone has all keys and keeps no messages: a cluster or a bus answers otherwise. A bus misses nothing that was
acknowledged, on whichever node one asks. Its checks use Riverbus' own commands where Redis has none
(docs/reference/protocol-extensions.md).
"""

from __future__ import annotations

from itertools import pairwise

from riverbus.conformance.redis.pubsub import subscriber
from riverbus.conformance.redis.server import Group, Kind, Server
from riverbus.conformance.verdicts import holds, same

alone = Group("a server alone", [Kind.ALONE])
NAMES = 16
durability = Group("durability", [Kind.BUS])
COUNT = 20


@alone.check
def a_channel_is_no_stream(server: Server) -> None:
    """A channel and a stream of the same name have nothing to do with each other."""
    client, name = server.connect(), server.name("name")
    client("PUBLISH", name, "x")
    same(client("XLEN", name), 0)


@alone.check
def order_between_channels(server: Server) -> None:
    """What one pipeline publishes to several channels arrives in the order in which it was published."""
    channels = server.scattered("channel", NAMES)
    client, publisher = subscriber(server, *channels), server.connect()
    publisher.send(*(["PUBLISH", channels[number % NAMES], number] for number in range(20 * NAMES)))
    found = [int(client.next()[2]) for _ in range(20 * NAMES)]
    holds(found == sorted(found), found[:NAMES])


@alone.check
def any_new_name(server: Server) -> None:
    """RENAME gives a key any other name."""
    client, names = server.connect(), server.scattered("key", NAMES)
    client("SET", names[0], 1)
    same([client("RENAME", old, new) for old, new in pairwise(names)], ["OK"] * (NAMES - 1))


@alone.check
def a_transaction_over_any_keys(server: Server) -> None:
    """A transaction that watches a key may be about any others."""
    client, names = server.connect(), server.scattered("key", NAMES)
    client("WATCH", names[0])
    client.send(["MULTI"], *(["SET", name, 1] for name in names), ["EXEC"])
    same(client.some(NAMES + 2)[-1], ["OK"] * NAMES)


@durability.check
def a_subscriber_that_comes_back(server: Server) -> None:
    """A subscriber with a `durable:` name gets what was published while it was away, and then live messages."""
    _comes_back(server, 0)


@durability.check
def a_subscriber_that_comes_back_elsewhere(server: Server) -> None:
    """A subscriber with a `durable:` name may come back to another node."""
    _comes_back(server, server.other_host())


def _comes_back(server: Server, host: int) -> None:
    channel, name = server.name("channel"), f"durable:{server.facts.tag}"
    publisher, subscriber = server.connect(), server.connect(name=name)
    subscriber("SUBSCRIBE", channel)
    publisher("PUBLISH", channel, 0)
    same(subscriber.next(), ["message", channel, "0"])
    subscriber.wire.close()
    for number in range(1, COUNT):
        publisher("PUBLISH", channel, number)
    subscriber = server.connect(name=name, host=host)
    same(subscriber("SUBSCRIBE", channel), ["subscribe", channel, 1])
    publisher("PUBLISH", channel, COUNT)
    found: list[int] = []
    while COUNT not in found:
        found.append(int(subscriber.next()[2]))
    subscriber("UNSUBSCRIBE", channel)  # else the name is remembered
    same([number for number in found if number], list(range(1, COUNT + 1)))  # the first may come a second time


@durability.check
def what_was_published_can_be_read(server: Server) -> None:
    """Messages of PUBLISH can be read afterwards, in order."""
    client, channel = server.connect(), server.name("channel")
    for number in range(3):
        client("PUBLISH", channel, number)
    history = client("XRANGE", channel, "-", "+", "CHANNEL")
    same([entry[1] for entry in history], [["message", str(number)] for number in range(3)])


@durability.check
def from_history_into_live_messages(server: Server) -> None:
    """BUS.SUBSCRIBE with SINCE reads the history and goes on with live messages, without a gap or a repetition."""
    publisher, reader, channel = server.connect(), server.connect(3), server.name("channel")
    ids = [publisher("BUS.PUBLISH", channel, number) for number in range(COUNT)]
    publisher.send(*(["BUS.PUBLISH", channel, COUNT + number] for number in range(COUNT)))
    reader("BUS.SUBSCRIBE", channel, "SINCE", ids[0])
    ids += publisher.some(COUNT)
    found = reader.some(2 * COUNT - 1)
    same(found, [["bus.message", channel, id_, str(number)] for number, id_ in enumerate(ids) if number])


@durability.check
def a_publish_that_is_sent_again(server: Server) -> None:
    """BUS.PUBLISH with a KEY has one effect, however often it is sent."""
    client, channel = server.connect(), server.name("channel")
    first, again = (client("BUS.PUBLISH", channel, "order 7", "KEY", "order-7") for _ in range(2))
    same([again, client("BUS.LEN", channel)], [first, 1])


@durability.check
def a_write_is_seen_at_every_node(server: Server) -> None:
    """What one node has acknowledged, another one knows at once."""
    key, other = server.name("stream"), server.other_host()
    writer, reader = server.connect(), server.connect(host=other)
    for number in range(1, COUNT + 1):
        writer("XADD", key, "*", "n", number)
        same(reader("XLEN", key), number)


@durability.check
def one_order_at_every_node(server: Server) -> None:
    """Subscribers at two nodes see the messages of publishers at two nodes in the same order."""
    channel, hosts = server.name("channel"), (0, server.other_host())
    readers = [server.connect(host=host) for host in hosts]
    for reader in readers:
        reader("SUBSCRIBE", channel)
    publishers = [server.connect(host=host) for host in hosts]
    for number in range(COUNT):
        for publisher in publishers:
            publisher.send(["PUBLISH", channel, number])
    found = [reader.some(2 * COUNT) for reader in readers]
    holds(found[0] == found[1], [[message[2] for message in each] for each in found])
