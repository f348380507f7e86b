"""What nodes say to each other about their configurations, and what an operator is told of it."""

from __future__ import annotations

import pytest

from riverbus.core.engine import Engine
from riverbus.runtime.config.channel_rules import rules_of, stated_of
from riverbus.runtime.config.config import load
from riverbus.sim.scenario import Story
from riverbus.sim.swarm import Window


def engines(story: Story) -> list[Engine]:
    found = [node.engine for node in story.world.nodes]
    assert all(found)
    return [engine for engine in found if engine is not None]


def test_a_node_whose_configuration_differs_is_named_with_the_settings() -> None:
    story = Story()
    story.carry_out("cluster nodes=3 window=20")
    rules = Window(count=20).rules()
    for engine in engines(story):
        engine.configure(rules, {"history.count": "20", "[[user]] ann": "on"})
    story.carry_out("wait 1")
    assert [engine.warnings() for engine in engines(story)] == [{}, {}, {}]

    engines(story)[2].configure(Window(count=5).rules(), {"history.count": "5"})
    story.carry_out("wait 1")
    first, _, third = (engine.warnings() for engine in engines(story))
    assert first == {
        "configuration of node 3": "the configuration of node 3 differs from this node's: "
        "[[user]] ann: none there, on here; history.count: 5 there, 20 here"
    }
    assert sorted(third) == ["channel rules", "configuration of node 1", "configuration of node 2"]
    assert "most nodes have a different [history] in their configuration" in third["channel rules"]
    assert [engine.unready() for engine in engines(story)] == [[], [], []], "it serves all the same"


def test_where_no_two_configurations_agree_the_rules_stay_and_it_is_said() -> None:
    story = Story()
    story.carry_out("cluster nodes=3 window=20")
    for count, engine in enumerate(engines(story), 1):
        engine.configure(Window(count=count).rules(), {})
    story.carry_out("wait 1")
    for engine in engines(story):
        assert {shard.replica.machine.rules.default.count for shard in engine.shards} == {20}
        assert "has the same [history] in its configuration" in engine.warnings()["channel rules"]
        assert "remain in effect" in engine.warnings()["channel rules"]
        assert engine.unready() == []


@pytest.mark.parametrize(
    ("change", "named"),
    [
        (
            {"app": [{"id": "5", "key": "key", "secret": "s" * 32}]},
            "[[app]] list (each app has a rule for its cache channels)",
        ),
        ({"history": {"count": 5}}, "[history]"),
        ({"channel": [{"match": "b.*"}], "limits": {"retained": "100MiB"}}, "[[channel]] and limits.retained"),
    ],
)
def test_the_warning_about_channel_rules_names_only_what_differs(change, named):
    story = Story()
    story.carry_out("cluster nodes=3 window=20")
    for engine, own in zip(engines(story), ({}, {}, change), strict=True):
        config = load(flags={"channel": [{"match": "a.*"}]} | own, environ={})
        engine.configure(rules_of(config, 1), stated_of(config, b"secret"))
    story.carry_out("wait 1")
    assert f"most nodes have a different {named} in their" in engines(story)[2].warnings()["channel rules"]
