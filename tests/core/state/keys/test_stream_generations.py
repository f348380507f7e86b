"""No offset of a stream is accepted by a later stream of its name, and its own stream accepts them all."""

import random

import pytest

from riverbus import commands as c
from riverbus.core.model.levels import LEVEL, MARKED_OFFSETS
from riverbus.core.model.rules import APART, SHARED, ChannelRule, Rules
from riverbus.core.state.backup import slices_of
from riverbus.core.state.restore import fed_with
from riverbus.messages import ID_MIN, MessageId
from riverbus.wire.streams.requests import OFFSET, offset_in, offset_text, read_offset
from tests.core.seeds import seeds
from tests.core.state.shard import START_MS, body
from tests.core.state.streams.over_http import HttpShard, messages_of, post, put
from tests.core.state.test_on_disk import entry_of, make_cold

PAST, PRESENT, FUTURE = MessageId(1, 1), MessageId(START_MS, 3), MessageId(9 * START_MS, 0)


def add(id_=None, key=b"s"):
    return c.XAdd(key, body(b"1"), id_)


MAKERS = {
    "put": [put(b"s"), post(b"s", b"1")],
    "ids of the bus": [add()] * 3,
    "past ids": [add(PAST), add(PAST.next())],
    "ids of this millisecond": [add(PRESENT), add()],
    "future ids": [add(FUTURE), add()],
    "a leap ahead": [add(), add(), add(FUTURE)],
    "xsetid ahead": [add(), c.XSetId(b"s", FUTURE), add()],
    "xsetid back": [add(), add(), c.XTrim(b"s", c.Trim(maxlen=0)), c.XSetId(b"s", PAST)],
    "rename": [add(key=b"t"), add(key=b"t"), c.Rename(b"t", b"s")],
    "rename of future ids": [add(FUTURE, b"t"), c.Rename(b"t", b"s")],
}
ENDS = [c.Del((b"s",)), c.Expire(b"s", 0, False), c.Rename(b"s", b"away"), c.FlushAll()]


class Name(HttpShard):
    """The streams of the name `s`, with offsets as a client has them."""

    def tail(self):
        facts = self.facts(b"s")
        return facts and offset_in(facts, facts.tail)

    def resume(self, offset):
        after, mark = read_offset(offset, "offset")
        page = self.page(b"s", after)
        return messages_of(page) if page.status == "found" and not page.facts.is_foreign(after, mark) else "gone"

    def make(self, commands, former=()):
        """Returns the offsets that the stream gave. None of the `former` ones may work at any time."""
        given = []
        for command in commands:
            self.do(command)
            if tail := self.tail():
                assert self.resume(tail) == []
                assert [each for each in former if self.resume(each) != "gone"] == []
                given.append(tail)
        return given

    def set_streams(self, mode):
        rules = Rules(default=ChannelRule(streams=mode))
        self.machine.apply(self.machine.applied_index + 1, entry_of(self.at_ms, rules))


@pytest.mark.parametrize("first", MAKERS)
def test_the_offsets_of_a_deleted_stream_are_gone_within_its_millisecond(first):
    for second in MAKERS.values():
        name = Name()
        former = name.make(MAKERS[first])
        name.do(c.Del((b"s",)))
        name.make([*second, add(), add()], former)


def test_a_rename_onto_a_stream_with_the_same_ids_replaces_it():
    name = Name()
    former = name.make([add(), add(key=b"t"), add(key=b"t")])
    name.make([c.Rename(b"t", b"s")], former)


@pytest.mark.parametrize(("level", "later_ms"), [(MARKED_OFFSETS - 1, 5), (LEVEL, 0), (LEVEL, 5)])
@pytest.mark.parametrize("modes", [(SHARED, APART), (APART, SHARED)])
def test_offsets_are_gone_when_the_next_stream_has_the_other_log(modes, level, later_ms):
    name = Name(level=level)
    name.set_streams(modes[0])
    former = name.make([add(), add()])
    name.set_streams(modes[1])
    name.do(c.Del((b"s",)))
    name.tick(later_ms)
    name.make([add()] * 3, former)


@pytest.mark.parametrize("seed", seeds(4))
def test_no_stream_of_a_long_succession_accepts_an_earlier_offset(seed):
    dice, name, former = random.Random(seed), Name(on_disk=bool(seed % 2)), []
    for _ in range(20):
        name.set_streams(dice.choice([SHARED, APART]))
        former += name.make(dice.choice(list(MAKERS.values())), former)
        name.do(dice.choice(ENDS))
        name.at_ms += dice.choice([0, 0, 0, 1])


@pytest.mark.parametrize("maker", ["put", "ids of the bus", "past ids", "rename"])
def test_ordinary_offsets_are_only_ids(maker):
    name = Name()
    given = name.make(MAKERS[maker])
    name.do(c.Del((b"s",)))
    given += name.make(MAKERS["put"])
    assert set(map(len, given)) == {len(OFFSET % ID_MIN)}


@pytest.mark.parametrize("id_", [PAST, FUTURE])
def test_an_offset_from_before_the_level_still_works(id_):
    name = Name(level=MARKED_OFFSETS - 1)
    *_, offset = name.make([add(), c.Del((b"s",)), add(id_)])
    assert offset == OFFSET % id_
    name.do(c.LevelSet(MARKED_OFFSETS))
    name.do(add(id_.next()))
    assert name.resume(offset) == [b"1"]


@pytest.mark.parametrize("on_disk", [False, True])
def test_marked_offsets_sort_and_outlast_a_snapshot(on_disk):
    name = Name(on_disk)
    former = name.make([add(PAST), c.Del((b"s",))])
    given = name.make([add(PAST), add(), add(FUTURE)], former)
    name.send(post(b"s", b"1"))
    given.append(offset_text(name.written.tail, name.written.mark))
    make_cold(name.machine)
    name.machine = fed_with(list(slices_of(name.machine)), name.machine.catalog.archive.volume).finish()
    assert given == sorted(given)
    assert given[-1] == name.tail()
    assert list(map(name.resume, former + given)) == ["gone", [b"1"] * 3, [b"1"] * 2, [b"1"], []]
