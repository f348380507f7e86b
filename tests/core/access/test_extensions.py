"""Each command or option that Redis lacks also needs the permission for what it does in Redis's terms."""

from __future__ import annotations

import pytest

from riverbus.commands import FACTS, acts_as, name_of
from riverbus.wire.redis.table import ROWS, command_of, parse_in_script
from tests.core.fakes import FakeNode, ask, error_text, words_of
from tests.core.handlers.test_scripts import call, with_scripts
from tests.core.sessions.test_rights import no_command, user

LEAVES = {leaf.name: leaf for row in ROWS.values() for leaf in row.subcommands.values() or [row]}
OF_REDIS = {name for name, row in LEAVES.items() if row.group != "bus"}
SUBSCRIBING = "subscribe ssubscribe"
NEEDS = {
    "BUS.PUBLISH s m": "publish",
    "BUS.PUBLISH s m KEY k": "publish",
    "BUS.PUBLISHRUN s p 1 m": "publish",
    "BUS.OUTBOX PUBLISH s 1 t NEXT 0 0": "publish",
    "BUS.OUTBOX LIST": "publish",
    "BUS.OUTBOX FORGET s": "publish del",
    "BUS.OUTBOX PROBLEM s text": "publish",
    "BUS.SUBSCRIBE s SINCE 0-0": SUBSCRIBING,
    "BUS.UNSUBSCRIBE s": "unsubscribe",
    "XRANGE s - + CHANNEL": SUBSCRIBING,
    "XREVRANGE s + - CHANNEL": SUBSCRIBING,
    "XGROUP CREATE s g 0 MKSTREAM CHANNEL": SUBSCRIBING,
    "BUS.LEN s": f"xlen {SUBSCRIBING}",
    "BUS.READ s": "xread",
    "BUS.ACK s g": "xack xtrim",
    "BUS.CLOSE s": "xadd",
    "BUS.TAKE s w l": "xadd pexpire",
    "BUS.TAKE s w l AGAIN continue": "xadd pexpire",
    "BUS.TAKE s w l AGAIN restart": "xadd pexpire xtrim xgroup|destroy",
    "BUS.TAKE s w l AGAIN step STEP a": "xadd pexpire xdel",
    "BUS.APPEND s w 1 1 m": "xadd",
    "BUS.STEP s w 1 1 a": "xadd",
    "BUS.END s w 1 1 failed": "xadd",
    "BUS.LEASE s l": "xadd",
    "BUS.ERASE s": "publish xtrim",
    "BUS.ERASE s 1-0": "publish xdel",
    "BUS.ERASED": "info",
    "BUS.CHANNELS": "pubsub|channels pubsub|numsub scan",
    "BUS.RULE SET * DURABILITY none": "config|set",
    "BUS.RULE SET * APP 1 COUNT 1": "config|set",
    "BUS.RULE DEL *": "config|set",
    "BUS.RULE GET *": "config|get",
    "BUS.RULE LIST": "config|get",
}
HARMLESS = {"bus.app", "bus.rule|help", "bus.outbox|help"}  # they return only prefixes and fixed texts


def parsed(line):
    return command_of(words_of(line))


def test_every_extension_has_an_example_and_acts_as_commands_of_redis():
    extensions = {name for name, row in LEAVES.items() if name not in OF_REDIS or "[CHANNEL]" in row.usage}
    assert {name_of(parsed(line)) for line in NEEDS} == extensions - HARMLESS
    assert all(set(acts_as(parsed(line))) <= OF_REDIS for line in NEEDS)


def test_every_type_of_an_extension_states_what_it_acts_as():
    """Handlers turn some commands into other types, which are judged again when the user's permissions change."""
    named = {kind: facts for kind, facts in FACTS.items() if str(facts.name).startswith("bus.")}
    assert {facts.name for facts in named.values() if not facts.acts_as} == {"bus.app"}


@pytest.mark.parametrize("line", NEEDS)
def test_an_extension_is_refused_alone_and_in_pipelines_transactions_and_scripts(line):
    def script(keys, arguments):
        return (yield command)

    node, command = FakeNode(), parsed(line)
    with_scripts(node, script=script)
    for denied in NEEDS[line].split():
        client = user(node, f"~* &* +@all -{denied}")
        replies = [client.do(command), *client.do(*[command] * 40)]
        if parse_in_script(words_of(line), is_read_only=False) == command:
            replies.append(client.do(call("script")))
        ask(client, "MULTI")
        replies.append(client.do(command))
        assert {error_text(reply) for reply in replies} == {no_command(denied)}
        assert error_text(ask(client, "EXEC")).startswith("EXECABORT")


@pytest.mark.parametrize("line", NEEDS)
def test_an_extension_needs_exactly_these_permissions_in_one_selector(line):
    def is_allowed(rules):
        user(node, rules)
        return ask(node.connect(), f"ACL DRYRUN u {line}") == b"OK"

    node, own = FakeNode(), f"+{name_of(parsed(line))}"
    others = [f"+{name}" for name in NEEDS[line].split()]
    assert is_allowed(f"~s &s {own} {' '.join(others)}")
    assert not is_allowed(f"~s &s {' '.join(others)}")
    assert not is_allowed(f"~s &s {own} (~s_&s_{'_'.join(others)})")


@pytest.mark.parametrize(
    ("rules", "line", "lacking"),
    [
        ("~* &* +@read", "XRANGE s - + CHANNEL", "subscribe"),
        ("~* +@stream -xadd -xdel -xtrim", "BUS.TAKE s w l AGAIN restart", "xadd"),
        ("~* +@stream", "BUS.TAKE s w l TTL 1000", "pexpire"),
        ("~cache:* +@write", "BUS.RULE SET * DURABILITY none", "config|set"),
        ("&* +bus.publish +publish|news", "BUS.PUBLISH other m KEY k", "publish"),
    ],
)
def test_a_category_grants_no_more_than_in_redis(node, rules, line, lacking):
    assert error_text(ask(user(node, rules), line)) == no_command(lacking)


def test_a_rule_with_a_first_argument_covers_the_extension(node):
    assert type(ask(user(node, "&* +bus.publish +publish|news"), "BUS.PUBLISH news m KEY k")) is bytes


@pytest.mark.parametrize("line", ["XRANGE s - +", "XREAD STREAMS s 0", "XREADGROUP GROUP g c STREAMS s >", "DUMP s"])
def test_reading_published_messages_from_a_stream_needs_the_permission_to_subscribe(node, line):
    owner, reader = node.connect(), user(node, "~* &* +@read +@stream")
    ask(owner, "XADD own * f v")
    ask(owner, "XGROUP CREATE s g 0 MKSTREAM CHANNEL")
    ask(owner, "PUBLISH s secret")
    assert error_text(ask(reader, line)) == no_command("subscribe")
    assert len(ask(reader, "XRANGE own - +")) == 1


@pytest.mark.usefixtures("shared_streams")
def test_publishing_to_a_stream_needs_the_permission_to_add_entries(node):
    ask(node.connect(), "XADD s * f v")
    publisher = user(node, "~* &* +@pubsub")
    assert error_text(ask(publisher, "PUBLISH s m")) == no_command("xadd")
    assert ask(publisher, "PUBLISH other m") == 0
