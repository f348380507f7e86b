"""Reports the state of a rolling upgrade: each node's release, the level in force, and what to do next."""

from __future__ import annotations

from riverbus.core.engine import Engine
from riverbus.core.model.membership import name_of
from riverbus.runtime.admin.answers import Upgrade


def upgrade_of(engine: Engine) -> Upgrade:
    membership, facts = engine.members.membership, engine.maintenance.agreement.facts
    newest = max(each.levels.high for each in facts.values())
    shards_done = sum(shard.replica.machine.level >= membership.level for shard in engine.shards)
    obstacles = membership.obstacles(newest, facts) if newest > membership.level else []
    if obstacles:
        todo = f"level {newest} has to wait: {'; '.join(obstacles)}"
    elif newest > membership.level:
        todo = (
            f"all nodes can work at level {newest}: `riverbus upgrade finalize` puts it in force. Until then each node "
            "can go back to the release before"
        )
    elif shards_done < len(engine.shards):
        todo = f"{shards_done} of {len(engine.shards)} shards have followed"
    else:
        todo = "nothing: no upgrade is under way"
    return {
        "level": membership.level,
        "newest": newest,
        "shards": len(engine.shards),
        "shards_done": shards_done,
        "obstacles": obstacles,
        "next": todo,
        "members": [
            {
                "name": name_of(member.peer),
                "release": facts.get(member.peer, member).release,
                "levels": facts.get(member.peer, member).levels,
                "is_linked": member.peer in facts,
            }
            for member in membership.members
        ],
    }
