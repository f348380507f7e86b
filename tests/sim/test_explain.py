"""`riverbus explain` against what has happened, which only a simulated world knows for certain.

Of twenty subscribers one reads slowly, one's machine vanishes, one may not subscribe, others come and go, and then a
leader dies. For each of a thousand messages, each of them has it, or the nodes say the true reason why not. The short
forms ask about a sample of the messages.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import Any

import pytest

from riverbus.commands import Subscribe
from riverbus.core.delivery.reports import NodeReport, joined
from riverbus.core.observe.explain import answers
from riverbus.core.observe.explain.answers import Timeline
from riverbus.core.observe.explain.explain import id_of
from riverbus.core.observe.explain.joining import Answers, counts_of, timeline_of
from riverbus.messages import ErrorReply, MessageId
from riverbus.sim.clients import SimConnection, command
from riverbus.sim.node import SimNode
from riverbus.sim.ports import OpenAccess
from riverbus.sim.scenario import Story
from tests.core.fakes import CATEGORIES

CHANNEL = b"news"
KEPT = 250  # messages of the history
PACE_S = 0.02  # between two messages of a publisher


class Party:
    """A client with a name. When its connection ends, it goes on at another node."""

    def __init__(self, story: Story, name: str, node: int) -> None:
        self.world = story.world
        self.name = name
        self.nodes: list[int] = []  # where it was connected
        self.got: set[bytes] = set()
        self.connection: SimConnection
        self.connect(node)

    def connect(self, number: int) -> None:
        node = self.world.nodes[number - 1]
        if node.engine is None:
            self.connect(number % 3 + 1)
            return
        self.nodes.append(number)
        self.connection = SimConnection(
            self.world.clock, Random(number), node, self.name, self.on_reply, self.on_closed
        )
        self.begin()
        self.connection.send(command(b"CLIENT", b"SETNAME", self.name.encode()))
        self.connection.send(command(b"SUBSCRIBE", CHANNEL))

    def begin(self) -> None:
        """Before its first command."""

    def on_reply(self, reply: object) -> None:
        if isinstance(reply, list) and reply[0] in (b"message", b"pmessage") and reply[-2] == CHANNEL:
            self.got.add(reply[-1])

    def on_closed(self) -> None:
        self.world.clock.after(0.3, lambda: self.connect(self.nodes[-1] % 3 + 1))

    def after(self, seconds: float, act: Callable[[SimConnection], None]) -> None:
        self.world.clock.after(seconds, lambda: act(self.connection))


class Guest(Party):
    def begin(self) -> None:
        self.connection.session.log_in("guest")


class Publisher(Party):
    """Also listens: that makes no difference."""

    count = 0

    def begin(self) -> None:
        self.connection.send(command(b"HELLO", b"3"))  # in RESP2, one that listens may not publish

    def publish(self, until: float) -> None:
        if self.connection.is_open:
            Publisher.count += 1
            self.connection.send(command(b"PUBLISH", CHANNEL, b"%050d" % Publisher.count))
        if self.world.clock.now < until:
            self.world.clock.after(PACE_S, lambda: self.publish(until))


def asked(story: Story, node: SimNode, **given: str) -> dict[str, Any]:
    answer: list[list[NodeReport]] = []
    engine = node.input()
    engine.registry.ask_all("explain", {"channel": "news", **given}, answer.append)
    assert story.world.clock.run_until(story.world.clock.now + 2.0, lambda: bool(answer))
    return joined(answer[0], [node.id, *engine.members.peers])


def explained(story: Story, node: SimNode, id_: MessageId) -> Timeline:
    return timeline_of("news", str(id_), asked(story, node, id=str(id_)))


def judge_following(story: Story, node: SimNode, messages: Sequence[tuple[MessageId, bytes]], party: Party) -> None:
    """`--missing`: what it got and what not, in the right numbers."""
    following = followed(story, party.name, node)
    spans = [(id_of(each.first), id_of(each.last), each) for each in following.portions]
    assert sum(each.count for *_, each in spans) == len(messages)
    for id_, payload in messages:
        [portion] = [each for first, last, each in spans if first <= id_ <= last]
        assert (portion.what in answers.DELIVERED) == (payload in party.got), (party.name, party.nodes, id_, portion)


def judge(
    story: Story,
    node: SimNode,
    messages: Sequence[tuple[MessageId, bytes]],
    parties: Sequence[Party],
    dead: int,
    is_long: bool,
) -> dict[str, set[str]]:
    """The reasons that were given for each. `dead`: this node has forgotten whom it served."""
    reasons = defaultdict(set)
    for id_, payload in messages if is_long else Random(1).sample(messages, min(50, len(messages))):
        timeline = explained(story, node, id_)
        missed = {each.who.name: each for each in timeline.missed if not each.has_elsewhere}
        for party in parties:
            absent = missed.pop(party.name, None)
            if absent is not None:
                reasons[party.name].add(absent.what)
            if absent is None or absent.what != answers.UNKNOWN:
                assert (absent is None) == (payload in party.got), (party.name, party.nodes, str(id_), timeline)
            else:
                assert payload not in party.got or dead in party.nodes
        assert not missed
    return reasons


@pytest.fixture
def story(monkeypatch: pytest.MonkeyPatch) -> Iterator[Story]:
    monkeypatch.setattr(OpenAccess, "categories", lambda _: CATEGORIES)
    story = Story()
    story.carry_out(f"cluster nodes=3 window={KEPT}")
    yield story
    story.end()
    story.world.free()


@pytest.mark.full
@pytest.mark.timeout(1200)
def test_every_subscriber_has_each_message_or_the_true_reason(story, is_long):
    world, clock = story.world, story.world.clock
    messages = world.observer.watched[CHANNEL] = []
    leader = world.leader_of(0, world.nodes)
    assert leader is not None
    dead, one, other = leader.id, leader.id % 3 + 1, (leader.id + 1) % 3 + 1
    story.carry_out(f"admin @{one}")
    assert story.carry_out("admin: ACL SETUSER guest on nopass ~* &other +@all") == ["OK"]
    begin = clock.now
    publishers = [Publisher(story, f"publisher-{node}", node) for node in (1, 2, 3)]
    for publisher in publishers:
        clock.after(0.1, partial(publisher.publish, begin + 8.0))
    parties = [*publishers, *(Party(story, f"steady-{at}", at % 3 + 1) for at in range(9)), Guest(story, "guest", one)]
    slow, vanished, moved = (Party(story, name, one) for name in ("slow", "vanished", "moved"))
    away, left, late, quick = (Party(story, name, other) for name in ("away", "left", "late", "quick"))
    parties += [slow, vanished, moved, away, left, late, quick]

    world.nodes[one - 1].engine.registry.connections.subscriber_bytes_max = 0
    slow.after(0.2, lambda connection: connection.send(command(b"SUBSCRIBE", b"__riverbus__:gap")))
    slow.after(0.5, SimConnection.stop_reading)
    vanished.after(1.0, SimConnection.vanish)
    moved.after(1.2, SimConnection.vanish)
    clock.after(2.0, lambda: moved.connect(other))
    away.after(1.5, SimConnection.hang_up)
    clock.after(2.2, lambda: away.connect(one))
    left.after(2.0, lambda connection: connection.send(command(b"UNSUBSCRIBE", CHANNEL)))
    late.after(0.0, lambda connection: connection.send(command(b"UNSUBSCRIBE", CHANNEL)))
    late.after(1.0, lambda connection: connection.send(command(b"SUBSCRIBE", CHANNEL)))
    quick.after(0.3, SimConnection.stop_reading)
    quick.after(0.5, SimConnection.read_again)
    clock.run_until(begin + 3.5)
    reasons = judge(story, world.nodes[one - 1], messages[:-20], parties, dead=0, is_long=is_long)
    assert reasons == {
        "guest": {answers.REFUSED},
        "slow": {answers.WAITING, answers.UNDER_WAY},
        "vanished": {answers.UNDER_WAY, answers.WAITING},  # until its socket was full, and then
        "moved": {answers.UNDER_WAY},
        "away": {answers.GONE},
        "left": {answers.GONE},
        "late": {answers.GONE},
    }

    leader.crash()
    clock.run_until(clock.now + 1.5)
    leader.start()
    slow.after(1.0, SimConnection.read_again)
    clock.run_until(begin + 25.0)
    assert len(messages) > 1000
    reasons = judge(story, world.nodes[one - 1], messages, parties, dead, is_long)
    assert reasons["slow"] == {answers.GAP}
    assert reasons["vanished"] == {answers.CUT_OFF, answers.LEFT_BEHIND}


class Restless(Party):
    """Does something else every moment."""

    def __init__(self, story: Story, name: str, node: int, random: Random, until: float) -> None:
        self.random = random
        self.until = until
        super().__init__(story, name, node)
        self.world.clock.after(0.1, self.go_on)

    def go_on(self) -> None:
        clock, connection = self.world.clock, self.connection
        if clock.now >= self.until:
            if connection.is_open and not connection.is_reading:
                connection.read_again()
            return
        clock.after(self.random.uniform(0.05, 1.5), self.go_on)
        if not connection.is_open:
            self.connect(self.random.randint(1, 3))
            return
        match self.random.choice(("read", "read", "stop", "stop", "vanish", "hang up", "channel", "pattern")):
            case "read" if not connection.is_reading:
                connection.read_again()
            case "stop":
                connection.stop_reading()
            case "vanish":
                connection.vanish()
            case "hang up":
                connection.hang_up()
            case "channel":
                self._change("channel", CHANNEL, b"SUBSCRIBE", b"UNSUBSCRIBE")
            case "pattern":
                self._change("pattern", b"n*s", b"PSUBSCRIBE", b"PUNSUBSCRIBE")

    def _change(self, space: str, name: bytes, come: bytes, leave: bytes) -> None:
        """Each answer stands for a change: how many others a client got before its last message, nobody remembers."""
        has_it = name in self.connection.session.subscribed[space]
        self.connection.send(command(leave if has_it else come, name))

    def on_closed(self) -> None:
        """It notices when it wants something."""


@pytest.mark.full
@pytest.mark.parametrize(
    ("seed", "is_long"), [(1, False), *(pytest.param(seed, True, marks=pytest.mark.long) for seed in range(100))]
)
def test_whatever_clients_do_each_message_that_they_lack_is_explained(seed, is_long, story):
    random, clock = Random(seed), story.world.clock
    messages = story.world.observer.watched[CHANNEL] = []
    until = clock.now + 5.0
    parties: list[Party] = [
        Restless(story, f"restless-{at}", at % 3 + 1, Random(random.random()), until) for at in range(10)
    ]
    publisher = Publisher(story, "publisher", random.randint(1, 3))
    clock.after(0.1, partial(publisher.publish, until))
    for wait_s in (random.uniform(2.0, 6.0), 12.0):
        clock.run_until(clock.now + wait_s)
        judge(
            story,
            story.world.nodes[random.randrange(3)],
            messages[:-10],
            [publisher, *parties],
            dead=0,
            is_long=is_long,
        )
    for party in parties:
        judge_following(story, story.world.nodes[random.randrange(3)], messages, party)


def test_after_a_restart_the_log_still_knows_the_entry() -> None:
    story = Story()
    story.carry_out("cluster nodes=3 snapshot_bytes=3000")
    messages = story.world.observer.watched[CHANNEL] = []
    story.carry_out("ann @1")
    for number in range(40):
        story.carry_out(f"ann: PUBLISH news {number}")
    known = [explained(story, story.world.nodes[0], id_).entry for id_, _ in messages]
    story.carry_out("crash 1 2 3")
    story.carry_out("start 1 2 3")
    story.carry_out("leaders")
    assert (
        min(node.engine.shards[0].keeper.last_index for node in story.world.nodes if node.engine) > known[20]["index"]
    )
    for number in (0, 10, 30, 39):
        timeline = explained(story, story.world.nodes[1], messages[number][0])
        assert (timeline.is_known, timeline.is_kept) == (True, True)
        assert timeline.entry == known[number]
        assert (timeline.steps, timeline.deliveries) == ([], {"1": {}, "2": {}, "3": {}})
        assert len(timeline.remarks) == 4
    story.end()
    story.world.free()


def test_the_summary_does_not_speak_for_a_node_that_is_down(story: Story) -> None:
    messages = story.world.observer.watched[CHANNEL] = []
    bob = Party(story, "bob", 3)
    for line in ("ann @1", "wait 0.5", "ann: PUBLISH news hello", "wait 0.5", "crash 3", "wait 1"):
        story.carry_out(line)
    assert (bob.got, bob.nodes) == ({b"hello"}, [3, 1])
    timeline = explained(story, story.world.nodes[0], messages[0][0])
    assert timeline.summary == "delivered to 0 subscribers, and perhaps to more at node 3"
    assert not timeline.is_settled


def followed(story, name, node=None):
    node = node or story.world.nodes[0]
    found = Answers(asked(story, node, subscriber=name))
    return found.joined("news", name, counts_of(asked(story, node, cuts=",".join(map(str, found.cuts)))))


def test_a_subscriber_of_a_silent_node_is_not_said_to_be_absent(story):
    for line in ("ann @1", "wait 0.5", "ann: PUBLISH news hello", "wait 0.5", "crash 3", "wait 1"):
        story.carry_out(line)
    assert followed(story, "bob").summary == "nothing is known about bob, but it may be at node 3"
    story.carry_out("ann: CLIENT SETNAME ann")
    assert followed(story, "ann").summary == "ann is connected, but has not subscribed to this channel"


def test_messages_that_the_history_has_dropped_are_not_said_to_be_waiting(story):
    messages, clock = story.world.observer.watched.setdefault(CHANNEL, []), story.world.clock
    slow = Party(story, "slow", 1)
    story.carry_out("wait 0.5")
    story.world.nodes[0].engine.registry.connections.subscriber_bytes_max = 0
    slow.connection.session.on_blocked()
    story.carry_out("ann @1")
    for _ in range(KEPT + 50):
        story.carry_out("ann: PUBLISH news hello")
    clock.run_until(clock.now + 0.5)
    portions = followed(story, "slow").portions
    assert [(each.what, each.count) for each in portions] == [(answers.GAP, 50), (answers.WAITING, KEPT)]
    outcomes = [explained(story, story.world.nodes[0], id_).missed[0].what for id_, _ in messages[49:51]]
    assert outcomes == [answers.GAP, answers.WAITING]


def test_a_node_that_is_behind_is_not_said_to_have_forgotten(story: Story) -> None:
    messages = story.world.observer.watched[CHANNEL] = []
    Party(story, "bob", 3)
    for line in ("ann @1", "wait 0.5", "ann: PUBLISH news first", "wait 0.5"):
        story.carry_out(line)
    first = messages[0][0]
    before = asked(story, story.world.nodes[0], id=str(first._replace(ms=first.ms + 60_000)))
    for line in ("ann: PUBLISH news second", "wait 0.5"):
        story.carry_out(line)
    told = asked(story, story.world.nodes[0], id=str(messages[1][0]))
    assert timeline_of("news", str(messages[1][0]), told).is_settled
    told["nodes"]["3"] = before["nodes"]["3"]  # its answer about any id that it did not have then
    timeline = timeline_of("news", str(messages[1][0]), told)
    assert (timeline.is_settled, timeline.remarks) == (False, ["node 3 has not applied the message yet"])
    assert timeline.summary == "delivered to 0 subscribers, and perhaps to more at node 3"


def test_a_users_name_need_not_be_text() -> None:
    story = Story()
    story.carry_out("cluster nodes=1")
    messages = story.world.observer.watched[CHANNEL] = []
    story.carry_out("ann @1")
    party = Party(story, "bob", 1)
    party.connection.session.log_in(b"\xff".decode(errors="surrogateescape"))
    party.connection.session.note_error(Subscribe("channel", (CHANNEL,)), ErrorReply("ERR \udcff"))
    story.carry_out("ann: PUBLISH news hello")
    missed = explained(story, story.world.nodes[0], messages[-1][0]).missed
    assert [(each.who.user, each.what) for each in missed] == [("\\xff", answers.REFUSED)] * 2
    assert missed[0].text.endswith("ERR \\xff")
    story.end()
    story.world.free()


def test_a_refusal_is_no_reason_once_the_client_has_subscribed(story: Story) -> None:
    messages = story.world.observer.watched[CHANNEL] = []
    story.carry_out("ann @1")
    assert story.carry_out("ann: ACL SETUSER guest on nopass ~* &other +@all") == ["OK"]
    stays, leaves, moves, refused = (Guest(story, name, 1) for name in ("", "leaves", "moves", "refused"))
    refused.connection.send(command(b"SUBSCRIBE", CHANNEL, b"more"))
    for line in ("wait 0.5", "ann: ACL SETUSER guest &news", "wait 0.5"):
        story.carry_out(line)
    moves.connect(2)
    for party in (stays, leaves):
        party.connection.send(command(b"SUBSCRIBE", CHANNEL))
    for party in (leaves, moves):
        party.after(0.2, lambda connection: connection.send(command(b"UNSUBSCRIBE", CHANNEL)))
    for line in ("wait 0.5", "ann: PUBLISH news hello", "wait 0.5"):
        story.carry_out(line)
    assert stays.got == {b"hello"}
    timeline = explained(story, story.world.nodes[0], messages[0][0])
    reasons = {(each.who.name, each.what) for each in timeline.missed}
    assert reasons == {("leaves", answers.GONE), ("moves", answers.GONE), ("refused", answers.REFUSED)}
    assert timeline.summary == "delivered to 1 subscriber; 3 did not get it"


def test_an_id_between_two_messages_names_none(story: Story) -> None:
    messages = story.world.observer.watched[CHANNEL] = []
    for line in ("ann @1", "ann: PUBLISH news one", "wait 0.5", "ann: PUBLISH news two", "wait 0.5"):
        story.carry_out(line)
    timeline = explained(story, story.world.nodes[0], messages[0][0].next())
    assert timeline.summary.startswith("no message has this id")


def test_a_client_is_found_by_its_address_or_id_and_not_taken_for_one_of_another_node(story: Story) -> None:
    messages = story.world.observer.watched[CHANNEL] = []
    bob = Party(story, "bob", 2)
    Party(story, "eve", 3)
    bob.connection.send(command(b"CLIENT", b"SETNAME", b"not-its-address"))
    bob.after(0.2, lambda connection: connection.send(command(b"UNSUBSCRIBE", CHANNEL)))
    for line in ("wait 0.5", "ann @1", "ann: PUBLISH news hello", "wait 0.5"):
        story.carry_out(line)
    session, node = bob.connection.session, story.world.nodes[0]
    for name in (session.address, str(session.id)):
        found = Answers(asked(story, node, subscriber=name)).joined("news", name, [len(messages)])
        assert (found.summary, list(found.connections)) == (f"{name} got 0 of 1 messages", ["2"])


def first_on_disk_ms(timeline: Timeline) -> int:
    return min(step.after_ms for step in timeline.steps if step.what == "on_disk")


def test_a_message_of_durability_memory_is_applied_first_and_on_disk_later_while_others_follow() -> None:
    story = Story()
    for line in ("cluster nodes=3", "ann @1", "ann: BUS.RULE SET news DURABILITY memory", "ann: PUBLISH news first"):
        story.carry_out(line)
    for node in story.world.nodes:
        node.disk.sync_s = (0.02, 0.02)
    node, ids = story.world.nodes[0], []
    for _ in range(150):  # most flushes end while later entries wait for theirs
        story.carry_out("ann< PUBLISH news x")
        story.carry_out("wait 0.002")
        ids.append(node.input().machine(CHANNEL).last_id(CHANNEL))
    # A message that comes just before a flush ends is on that disk at once. Take one that waits for all disks.
    timelines = [explained(story, node, id_) for id_ in ids[20:32]]
    slowest = max(timelines, key=first_on_disk_ms)
    steps = [step for step in slowest.steps if step.what in ("applied", "on_disk")]
    assert [step.what for step in steps] == ["applied"] * 3 + ["on_disk"] * 3
    assert all(step.text.startswith("in the memory of a majority") for step in steps[:3])
    assert steps[-1].after_ms <= 45, "its own flush, the one before it, and the delay"
    story.end()
