"""The advice for a short history, from a real gap to the command's effect."""

from __future__ import annotations

import re
import shlex
import tomllib

import msgspec
import pytest

from riverbus.commands import MarkRestore
from riverbus.console.doctor import examine
from riverbus.console.facts import Facts
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.ports.writes import submit_one
from riverbus.core.sessions.clients import GapReport
from riverbus.runtime.config.channel_rules import rules_of
from riverbus.runtime.config.config import Config
from tests.core.gateway.one_server import Server

WEEK_MS = 7 * 86_400_000
change = msgspec.structs.replace


def findings(server):
    server.advance(1.3)  # gateways report
    return examine(Facts(gaps=msgspec.convert(server.told("gaps"), list[GapReport])))


def cure_after_a_gap(server, wait_s=0):
    client = server.connect()
    first = client.do("BUS.PUBLISH chat.1 first")
    client.do(*["BUS.PUBLISH chat.1 more"] * 5)
    server.now += wait_s
    client.do("BUS.PUBLISH chat.1 last")
    server.edge.connect(3).do([b"BUS.SUBSCRIBE", b"chat.1", b"SINCE", first])
    [finding] = findings(server)
    return finding.cure


def follow(server, cure):
    assert server.connect().do([word.encode() for word in shlex.split(cure[cure.index("BUS.RULE") :])]) == b"OK"
    server.advance(0.3)


@pytest.mark.parametrize("is_at_edge", [False, True])
def test_the_gap_of_a_restore_is_no_short_history(is_at_edge):
    server = Server(Rules(channels=(ChannelRule("chat.*", age_ms=WEEK_MS),)))
    first = server.connect().do("BUS.PUBLISH chat.1 kept")
    server.engine.shards[0].replica.machine.leave_cluster()
    server.now += 2
    submit_one(server.engine, 0, MarkRestore())
    server.connect().do("BUS.PUBLISH chat.1 new")
    (server.edge if is_at_edge else server).connect(3).do([b"BUS.SUBSCRIBE", b"chat.1", b"SINCE", first])
    assert findings(server) == []
    dropped = server.engine.status().all_sessions.dropped
    assert (dropped["restore_gap"], dropped["window_passed"]) == (1, 0)


def test_a_commanded_rule_is_raised_in_its_place_and_keeps_all_else():
    server = Server()
    server.connect().do(
        "BUS.RULE SET chat.vip COUNT 1000",
        "BUS.RULE SET chat.* COUNT 4 AGE 7d BYTES 1gib DURABILITY memory WINDOW 1h PAYLOAD 99 STREAMS apart "
        "STORAGE memory",
    )
    vip, before = server.engine.view.rules[0].commanded
    follow(server, cure_after_a_gap(server))
    assert server.engine.view.rules[0].commanded == (vip, change(before, count=8, bytes=2**31))


def test_a_channel_without_a_rule_gets_one_that_keeps_longer():
    default = ChannelRule(count=50_000, age_ms=10_000, streams="apart")
    server = Server(Rules(default=default))
    follow(server, cure_after_a_gap(server, wait_s=20.5))
    assert server.engine.view.rule_of(b"chat.1") == change(default, match="chat.1", age_ms=21_000)
    assert server.engine.view.rule_of(b"chat.2") == default


def test_a_configured_rule_is_raised_in_the_file_since_a_command_would_shadow_others():
    rule = ChannelRule("chat.*", count=4, age_ms=WEEK_MS)
    cure = cure_after_a_gap(Server(Rules(channels=(ChannelRule("chat.vip.*"), rule))))
    assert "BUS.RULE" not in cure
    advised = {"match": "chat.*", **tomllib.loads(re.search(r"history = \{.*\}", cure)[0])}
    assert rules_of(Config(file={"channel": [advised]}), 1).channels == (change(rule, count=8, bytes=2 * rule.bytes),)
