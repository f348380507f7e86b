"""Stories of changing members. member_mutants.py has their seeded bugs."""

from unittest.mock import patch

from tests.sim.stories import expect


def a_learner_takes_the_vote_of_a_removed_node(stage):
    """Both happen in one change, so the number of voters stays odd."""
    stage.begin("nodes=4")
    engine = stage.leader.engine
    [shard] = engine.shards
    removed, successor = stage.followers[:2]
    stage.change_members(lambda membership: membership.pin(0, stage.leader.id))
    stage.change_members(lambda membership: membership.turn(successor.id, "learner"))
    stage.reach(lambda: engine.membership.regrouping.is_as_wanted(shard))
    with patch.object(engine.membership.regrouping, "_take_step"):
        stage.change_members(lambda membership: membership.turn(successor.id, "voter"))
        stage.change_members(lambda membership: membership.remove(removed.id))
    stage.reach(lambda: removed.id not in shard.replica.electorate.halves[0])
    expect(successor.id in shard.replica.electorate.halves[0], True)
