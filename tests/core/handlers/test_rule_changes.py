"""BUS.RULE SET keeps the fields that it omits, so that a change of one field deletes no messages."""

from itertools import product

import pytest

from riverbus.core.model.glob import Glob, covers, may_overlap
from riverbus.core.model.rules import ChannelRule, Rules, cache_rule
from tests.core.fakes import FakeNode, ask, error_text, publish
from tests.core.handlers.test_admission import commands_of
from tests.core.shapes import newest_level, several_shards

FIELDS = {
    "COUNT 20000": {b"count": 20_000},
    "AGE 30d": {b"age": 30 * 86_400_000},
    "BYTES 1GiB": {b"bytes": 2**30},
    "DURABILITY memory": {b"durability": b"memory"},
    "WINDOW 1h": {b"window": 3_600_000},
    "PAYLOAD 99": {b"payload": 99},
    "STREAMS shared": {b"streams": b"shared"},
    "STORAGE disk": {b"storage": b"disk"},
}
ALL = {name: value for field in FIELDS.values() for name, value in field.items()}
CHAT = ChannelRule("chat.*", 20_000, 30 * 86_400_000, 2**30, "memory", 3_600_000, 99, "shared", "disk")


def shown(node, pattern):
    rule = ask(node.connect(3), f"BUS.RULE GET {pattern}")
    return {name: rule.get(name) for name in ALL}


@several_shards
@pytest.mark.parametrize("order", [1, -1])
def test_each_change_keeps_the_other_fields(node, client, order):
    for field in list(FIELDS)[::order]:
        assert ask(client, f"BUS.RULE SET chat.* {field}") == b"OK"
    assert shown(node, "chat.*") == ALL
    assert [machine.store.window_for(b"chat.a").rule for machine in node.machines] == [CHAT, CHAT]


@several_shards
def test_changes_in_one_pipeline_add_up(node, client):
    assert client.do(*commands_of(*(f"BUS.RULE SET chat.* {field}" for field in FIELDS))) == [b"OK"] * len(FIELDS)
    assert shown(node, "chat.*") == ALL


def test_concurrent_changes_of_different_fields_add_up():
    node = FakeNode()
    clients = [node.connect() for _ in FIELDS]
    for client, field in zip(clients, FIELDS, strict=True):
        client.send(*commands_of(f"BUS.RULE SET chat.* {field}"))
    node.settle()
    assert [client.read() for client in clients] == [[b"OK"]] * len(FIELDS)
    assert shown(node, "chat.*") == ALL


@pytest.mark.parametrize("pattern", ["chat.*", "chat.room", "chat.r*", "c*", "*", "*.room"])
@pytest.mark.parametrize("is_configured", [True, False])
def test_a_longer_age_deletes_no_messages(make_node, pattern, is_configured):
    client = make_node(Rules((ChannelRule("chat.*", count=20_000),) if is_configured else ())).connect()
    if not is_configured:
        ask(client, "BUS.RULE SET chat.* COUNT 20000")
    client.do(publish(b"chat.room", *[b"x"] * 15_000))
    assert ask(client, f"BUS.RULE SET {pattern} AGE 30d") == b"OK"
    client.do(publish(b"chat.room", b"x"))
    assert ask(client, "BUS.LEN chat.room") == 15_001


def test_a_new_pattern_starts_with_the_rule_that_covers_it(make_node):
    default = ChannelRule(count=7)
    node = make_node(Rules((ChannelRule("other.*", count=10**6), CHAT, cache_rule("", default)), default))
    node.connect().do(
        *commands_of("BUS.RULE SET chat.eu.* COUNT 5", "BUS.RULE SET news.* BYTES 9", "BUS.RULE SET cache-* BYTES 9")
    )
    assert shown(node, "chat.eu.*") == ALL | {b"count": 5}
    assert [shown(node, "news.*")[name] for name in (b"count", b"age")] == [7, default.age_ms]
    assert shown(node, "cache-*")[b"age"] == cache_rule("", default).age_ms


def test_a_pattern_over_several_rules_takes_the_most_generous_values(make_node):
    node = make_node(Rules((CHAT, ChannelRule("live.*", count=1, durability="none", streams="shared"))))
    ask(node.connect(), "BUS.RULE SET * STREAMS shared")
    assert shown(node, "*") == ALL | {b"durability": b"quorum", b"payload": ChannelRule().payload}


def test_comparisons_of_patterns_agree_with_the_names_that_match():
    def words(parts, most):
        return [b"".join(each) for size in range(most + 1) for each in product(parts, repeat=size)]

    names = words([b"a", b"b", b"*"], 4)
    patterns = [*words([b"a", b"b", b"*", b"?", b"[ab]", b"\\*"], 2), b"a*b", b"*a*", b"a?*"]
    matched = {pattern: set(filter(Glob(pattern).matches, names)) for pattern in patterns}
    for one, other in product(patterns, repeat=2):
        assert not covers(one, other) or matched[one] >= matched[other], (one, other)
        assert may_overlap(one, other) or not matched[one] & matched[other], (one, other)
    assert all(covers(wide, b"a.b*") for wide in (b"*", b"a*", b"?.*", b"[ab].b*", b"*.*", b"a.b*"))
    assert not any(may_overlap(b"a.*.x", other) for other in (b"b*", b"*.y", b"a.x"))


@newest_level
def test_a_new_pattern_applies_although_a_broader_one_was_set_earlier(client):
    for line in (
        "BUS.RULE SET s.* COUNT 2",
        "BUS.RULE SET s.eu.* COUNT 100",
        *["PUBLISH s.eu.1 x", "PUBLISH s.us x"] * 5,
    ):
        ask(client, line)
    assert [ask(client, f"BUS.LEN {name}") for name in ("s.eu.1", "s.us")] == [5, 2]


@newest_level
def test_a_group_of_a_channel_is_refused_if_it_would_read_a_separate_stream(client):
    ask(client, "XADD jobs * f v")
    assert "can have no group" in error_text(ask(client, "XGROUP CREATE jobs g 0 MKSTREAM CHANNEL"))
