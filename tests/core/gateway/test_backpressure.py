"""No amount of legal traffic ends a link. The limits are scaled down, so that 70 KB stand for 7 MiB."""

import pytest

from riverbus import limits
from riverbus.commands.facts import ELEMENTS_PER_WRITE
from riverbus.core.model.rules import NONE, ChannelRule, Rules
from tests.core.gateway.rig import Home, Pipe

VALUE = bytes(70_000)
SCALED = (
    *("FEED_FRAME_BYTES_MAX", "FEED_FRAME_BYTES_TARGET", "FEED_RECORD_BYTES_MAX", "FEED_BACKLOG_BYTES"),
    *("GATEWAY_FORWARDED_BYTES", "RELAY_BACKLOG_BYTES_MAX"),
)


@pytest.fixture(autouse=True)
def small_links(monkeypatch):
    for name in SCALED:
        monkeypatch.setattr(limits, name, getattr(limits, name) // 105)
    monkeypatch.setattr("riverbus.core.loop.steps.STEP_US", 10)  # names in one record
    send = Pipe.send

    def checked(pipe, frame):
        assert len(frame) <= limits.FEED_FRAME_BYTES_MAX
        send(pipe, frame)

    monkeypatch.setattr(Pipe, "send", checked)


def at_once(linked, command, count=40):
    clients = [linked.connect() for _ in range(count)]
    for client in clients:
        client.send(command)
    linked.home.settle()
    return clients


def replies(linked, clients):
    linked.home.advance(0.3)
    assert linked.feed is not None
    return [reply for client in clients for reply in client.read()]


def test_large_writes_and_large_replies_of_one_moment_are_all_answered(linked):
    assert replies(linked, at_once(linked, [b"MSET", b"k", VALUE])) == [b"OK"] * 40
    assert replies(linked, at_once(linked, "GET k")) == [VALUE] * 40


@pytest.mark.parametrize("is_logged", [True, False])
def test_large_publishes_of_one_moment_all_arrive(is_logged):
    linked = Home(Rules() if is_logged else Rules(default=ChannelRule(durability=NONE))).add_gateway()
    subscriber = linked.connect()
    subscriber.do("SUBSCRIBE a")
    assert replies(linked, at_once(linked, [b"PUBLISH", b"a", VALUE])) == [1] * 40
    assert subscriber.messages() == [VALUE] * 40


def test_large_commands_wait_in_order_at_the_gateway_and_small_ones_pass(home, linked):
    linked.up.is_stalled = True
    count = 2 * ELEMENTS_PER_WRITE + 1  # too many for a plain write
    clients = at_once(linked, [b"RPUSH", b"l", VALUE, *[b""] * (count - 1)])
    small = at_once(linked, "LLEN l", 1)
    assert linked.up.backlog_bytes() < limits.GATEWAY_FORWARDED_BYTES + 2 * len(VALUE)
    clients.pop(20).session.abort()
    linked.up.is_stalled = False
    assert replies(linked, clients) == list(range(count, 40 * count, count))
    assert small[0].read()[0] <= 3 * count


def test_large_commands_behind_blocked_ones_do_not_hold_up_others_for_long(home, linked):
    for _ in range(3):
        linked.connect().do("BLPOP jobs 0", [b"MSET", b"k", VALUE])
    [client] = at_once(linked, [b"MSET", b"k", VALUE], 1)
    home.advance(2.2)
    assert client.read() == [b"OK"]


def test_large_commands_that_wait_go_to_the_next_home(home, linked):
    linked.up.is_stalled = True
    clients = at_once(linked, [b"MSET", b"k", VALUE])
    linked.cut()
    linked.link()
    assert replies(linked, clients) == [b"OK"] * 37


def test_the_names_that_a_new_home_has_to_learn_may_exceed_a_frame(home, linked):
    client = linked.connect()
    for group in range(30):
        client.do([b"SUBSCRIBE", *(b"%010000d" % (10 * group + number) for number in range(10))])
    linked.cut()
    linked.link()
    home.settle()
    assert home.connect().do([b"PUBLISH", b"%010000d" % 299, b"x"]) == 1


def test_pages_of_history_that_come_from_the_disk_together_wait_for_room(monkeypatch, home, linked):
    for number in range(40):
        home.connect().do([b"PUBLISH", b"c%d" % number, VALUE])
    reads, run = [], type(home.registry.reads).run
    with monkeypatch.context() as slow_disk:
        slow_disk.setattr(home.registry.reads, "run", lambda *given, **more: reads.append((given, more)))
        clients = [linked.connect(3) for _ in range(40)]
        for number, client in enumerate(clients):
            client.send(f"BUS.SUBSCRIBE c{number} SINCE 0-0")
        home.settle()
    assert len(reads) >= 40
    for given, more in reads:
        run(home.registry.reads, *given, **more)
    assert sum(VALUE in reply for reply in replies(linked, clients)) == 40


def test_large_answers_of_the_cluster_wait_for_room(monkeypatch, home, linked):
    asked, answers = [], []
    monkeypatch.setattr(home.registry, "ask_cluster", lambda _, done: asked.append(done))
    for _ in range(40):
        linked.registry.ask_cluster(b"", answers.append)
    home.settle()
    for done in asked:
        done([VALUE])
    home.settle()
    assert answers == [[VALUE]] * 40


def test_requests_beyond_the_homes_limit_wait_at_the_gateway(monkeypatch, linked):
    monkeypatch.setattr(limits, "FEED_REQUESTS_MAX", 10)
    clients = [linked.connect() for _ in range(40)]
    for number, client in enumerate(clients):
        client.send(f"SUBSCRIBE c{number}")
    assert len(replies(linked, clients)) == 40


def test_a_client_whose_output_fits_no_frame_ends_alone(home, linked):
    client = linked.connect()
    client.do("CLIENT SETNAME durable:x", [b"PSUBSCRIBE", *(b"a" + b"*" * count for count in range(1, 41))])
    home.connect().do([b"PUBLISH", b"a", VALUE])
    assert len(client.do()) == 40, "the copies arrive in several frames"
    home.connect().do([b"PUBLISH", b"a", bytes(limits.FEED_RECORD_BYTES_MAX)])
    assert "at once" in str(client.read()[-1])
    assert (client.is_cut, linked.connect().do("GET k")) == (True, None)


def test_a_client_whose_subscriptions_fit_no_frame_ends_alone_if_they_have_to_move(linked):
    client = linked.connect(3)
    client.do([b"SUBSCRIBE", *(b"%010000d" % number for number in range(300))])
    assert "too large to move" in str(client.do("CLIENT SETNAME durable:x"))
    assert (client.is_cut, linked.connect().do("GET k")) == (True, None)


def test_replies_that_pile_up_behind_a_congested_link_take_several_records(home, linked):
    home.connect().do([b"RPUSH", b"l", *[VALUE] * 60])
    client = linked.connect()
    linked.down.is_stalled = True
    client.send(*["LPOP l"] * 60)
    home.settle()
    linked.down.is_stalled = False
    assert replies(linked, [client]).count(VALUE) == 60
