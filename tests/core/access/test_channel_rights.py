"""Published messages need the channel's permission, and stream entries the key's, in whichever log they are stored.

tests/runtime/security/test_channel_permissions.py tries every command. These tests cover how a log changes over time.
"""

from __future__ import annotations

import pytest

from tests.core.fakes import FakeNode, ask, error_text
from tests.core.sessions.test_revocation import commands, commit
from tests.core.sessions.test_rights import CHANNEL, KEY, user

KEYS_ONLY = "~* resetchannels &own +@all"
GROUP = "XGROUP CREATE s g 0 MKSTREAM CHANNEL"
SHARED, APART = "BUS.RULE SET s STREAMS shared", "BUS.RULE SET s STREAMS apart"
MIXED = f"{SHARED}; XADD s * f v; PUBLISH s secret"


def run(node, lines):
    owner = node.connect()
    for line in lines.split(";"):
        assert not isinstance(ask(owner, line), Exception), line


@pytest.mark.parametrize(
    "story",
    [
        f"{GROUP}; PUBLISH s secret",
        f"{SHARED}; PUBLISH s secret",
        f"{SHARED}; SPUBLISH s secret; XADD s * f v",
        MIXED,
        f"{MIXED}; {APART}",
        f"{MIXED}; {APART}; PUBLISH s later",
        f"{MIXED}; RENAME s u; {APART}; RENAME u s",
    ],
)
@pytest.mark.parametrize("line", ["XRANGE s - +", "XREAD STREAMS s 0", "RENAME s own", "XTRIM s MAXLEN 0"])
def test_a_key_gives_no_access_to_published_messages(node, story, line):
    run(node, story)
    assert error_text(ask(user(node, KEYS_ONLY), line)) == CHANNEL
    assert ask(node.connect(), f"ACL DRYRUN u {line}").endswith(b"'s' channel")
    assert "secret" in str(ask(user(node, "~s &s +@all"), "XRANGE s - +"))


@pytest.mark.parametrize("story", [MIXED, f"{MIXED}; {APART}; PUBLISH s later", f"{GROUP}; XADD s * f v"])
def test_a_channel_gives_no_access_to_the_entries_of_a_stream(node, story):
    run(node, story)
    assert error_text(ask(user(node, "&* +@all"), "XRANGE s - + CHANNEL")) == KEY
    assert ask(user(node, "&* %R~s +@all"), "XRANGE s - + CHANNEL")[0][1] == [b"f", b"v"]


@pytest.mark.parametrize("story", ["PUBLISH s m", f"{GROUP}; PUBLISH s m", f"{APART}; XADD s * f v; PUBLISH s m"])
def test_a_channel_is_enough_for_its_history(node, story):
    run(node, story)
    reader = user(node, "&s +@all")
    assert [fields for _, fields in ask(reader, "XRANGE s - + CHANNEL")] == [[b"message", b"m"]]
    assert ask(reader, "BUS.LEN s") == 1


def test_one_selector_must_have_both_permissions(node):
    run(node, f"{GROUP}; PUBLISH s secret")
    assert error_text(ask(user(node, "~s +@all (&s_+subscribe)"), "XRANGE s - +")) == CHANNEL
    assert ask(user(node, "(~s_&s_+xrange)"), "XRANGE s - +")


@pytest.mark.parametrize("line", ["XRANGE s - +", "XREAD STREAMS s 0", "XREAD BLOCK 0 STREAMS s 0", "DUMP s"])
def test_a_read_is_checked_against_the_state_that_it_reads(line):
    node = FakeNode()
    client = user(node, KEYS_ONLY)
    client.send(*commands(line))
    commit(node, GROUP, "PUBLISH s secret")
    node.settle()
    assert [error_text(reply) for reply in client.read()] == [CHANNEL]


def test_a_waiting_consumer_takes_no_published_message(node):
    run(node, f"{SHARED}; XGROUP CREATE s g 0 MKSTREAM")
    client = user(node, KEYS_ONLY)
    assert ask(client, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >") == []
    run(node, "PUBLISH s secret")
    assert [error_text(reply) for reply in client.read()] == [CHANNEL]
    assert ask(node.connect(), "XPENDING s g")[0] == 0


def test_a_long_stream_is_ordinary_exactly_while_it_has_no_published_message(node):
    run(node, SHARED)
    client = user(node, KEYS_ONLY)
    client.do(*commands(*[f"XADD s {number}-0 f v" for number in range(1, 5000)], "XADD s 99999999999999-0 f v"))
    assert len(ask(client, "XRANGE s - + COUNT 1")) == 1
    run(node, "XTRIM s MAXLEN 0; XSETID s 1-0; PUBLISH s secret")  # its ID is below those that were searched
    assert error_text(ask(client, "XRANGE s - +")) == CHANNEL
    run(node, "XTRIM s MAXLEN 0")
    assert ask(client, "XRANGE s - +") == []


def test_keys_of_other_types_and_databases_are_unrelated_to_a_channel(node):
    run(node, f"{SHARED}; PUBLISH s secret")
    client = user(node, KEYS_ONLY)
    lines = ["SET s v", "GET s", "DEL s", "MULTI", "SELECT 1", "XADD s 1-0 f v", "EXEC", "XLEN s"]
    assert [ask(client, line) for line in lines][-2:] == [[b"OK", b"1-0"], 1]
    assert error_text(ask(client, "MOVE s 0")) == CHANNEL
    assert ask(node.connect(), "BUS.LEN s") == 1
