"""What nodes say to each other about their configurations, and what an operator is told of it."""

from __future__ import annotations

from riverbus.core.engine import Engine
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
    assert "the majority's settings apply" in third["channel rules"]
    assert [engine.unready() for engine in engines(story)] == [[], [], []], "it serves all the same"


def test_where_no_two_configurations_agree_the_rules_stay_and_it_is_said() -> None:
    story = Story()
    story.carry_out("cluster nodes=3 window=20")
    for count, engine in enumerate(engines(story), 1):
        engine.configure(Window(count=count).rules(), {})
    story.carry_out("wait 1")
    for engine in engines(story):
        assert {shard.replica.machine.rules.default.count for shard in engine.shards} == {20}
        assert "remain in effect" in engine.warnings()["channel rules"]
        assert engine.unready() == []
