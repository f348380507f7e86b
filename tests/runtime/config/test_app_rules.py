"""Rules for an app's channels: in the configuration, by command, and the warnings where one misses them."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.console.detectors import APP_RULE
from riverbus.runtime.admin.periodic_checks import MISSED_S, RuleWatch
from riverbus.runtime.config.channel_rules import rules_of, stated_of
from riverbus.runtime.config.config import Config, contradictions
from riverbus.runtime.config.warnings import node_warnings
from tests.core.gateway.rig import Home

APP = {"id": "1", "key": "key", "secret": "secret"}


def config_of(*channels, apps=(APP,)):
    return Config(file={"app": list(apps), "channel": list(channels)}).for_development()


@pytest.mark.parametrize(
    ("apps", "pattern"), [([APP], "1:chat.*"), ([APP | {"prefix": "[a]"}], r"\[a]chat.*"), ([], "chat.*")]
)
def test_a_rule_with_an_app_is_stored_and_stated_as_if_it_had_the_prefix(apps, pattern):
    named, plain = config_of({"match": "chat.*", "app": 1}, apps=apps), config_of({"match": pattern}, apps=apps)
    assert rules_of(named, 1) == rules_of(plain, 1)
    assert stated_of(named, b"secret") == stated_of(plain, b"secret")
    assert contradictions(named) == node_warnings(named, {}) == []


def test_an_unknown_app_is_an_error():
    assert contradictions(config_of({"match": "a", "app": "2"})) == ["channel.0.app: there is no app '2'; there is '1'"]


@pytest.mark.parametrize("pattern", ["chat.*", "news", "private-room-?", "chat.[0-9]*"])
def test_a_rule_that_misses_an_app_only_by_its_prefix_is_warned_of(pattern):
    [warning] = node_warnings(config_of({"match": pattern}, {"match": "*"}), {})
    assert 'with app = "1"' in warning


@pytest.mark.parametrize(
    "channels",
    [
        [{"match": "chat.*", "app": ""}],
        [{"match": "chat.*"}, {"match": "chat.*", "app": "1"}],
        *([{"match": pattern}] for pattern in ("1:chat.*", "*", "*.log", "celery:*", "{jobs}*", "[]")),
    ],
)
def test_other_rules_are_not(channels):
    assert node_warnings(config_of(*channels), {}) == []


def test_commands_name_an_app_also_at_a_gateway():
    home = Home()
    client = home.add_gateway().connect(3)
    assert client.do("BUS.RULE SET chat.* AGE 7d APP 1", "BUS.RULE SET x APP 1 STREAMS apart") == [b"OK", b"OK"]
    assert [rule.match for rule in home.engine.view.rules[0].commanded] == ["1:chat.*", "1:x"]
    assert home.engine.view.rule_of(b"1:chat.2").age_ms == 7 * 86_400_000
    assert client.do("BUS.RULE GET x APP 1")[b"streams"] == b"apart"
    assert client.do("BUS.RULE DEL x", "BUS.RULE DEL x APP 1", "BUS.RULE GET x APP 1") == [0, 1, None]
    assert client.do("MULTI", "BUS.RULE SET y APP 1 COUNT 3", "BUS.RULE GET y APP 1", "EXEC")[-1][1][b"count"] == 3
    for wrong in ("SET x APP 2", "GET x APP 2", "DEL x APP 2"):
        assert "no app with this id" in str(client.do(f"BUS.RULE {wrong}"))
    assert "longer than" in str(client.do(f"BUS.RULE SET {'x' * limits.PATTERN_BYTES_MAX} APP 1"))
    assert "syntax" in str(client.do("BUS.RULE DEL x COUNT 1"))


def test_a_node_warns_while_a_rule_misses_a_channel_that_gets_messages():
    home = Home()
    client, watch = home.connect(), RuleWatch()

    def warning_after(*commands):
        client.do(*commands)
        watch.poll(home.engine, config_of())
        return home.engine.warnings().get(APP_RULE, "")

    assert not warning_after("BUS.RULE SET chat.* AGE 7d", "PUBLISH chat.1 x", "PUBLISH 1:news x")
    assert "whose channel chat.2 is 1:chat.2" in warning_after("PUBLISH 1:chat.2 x")
    assert not warning_after("BUS.RULE SET chat.* APP 1 AGE 7d")
    assert warning_after("BUS.RULE DEL chat.* APP 1")
    for seconds in (0, 10, 20):  # its traffic is forgotten
        home.engine.fanout.traffic.poll(home.now + seconds)
    assert warning_after("PING")
    home.now += MISSED_S
    assert not warning_after("PING")
