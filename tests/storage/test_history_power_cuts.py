"""A node loses power at each step of its flushes, its compactions and the removal of their inputs.

One client adds, deletes and trims, a command at a time. After a cut, the streams must be exactly as after the last
acknowledged command or the next: nothing is lost, and nothing comes back.
"""

import copy
import random
from collections import Counter

import pytest
import redis

from tests.kit.waiting import pace
from tests.storage.mounted import cuts, memory_directory, mounted, needs_fuse, write_image
from tests.storage.node_life import content_of, node_on

pytestmark = needs_fuse

COMMANDS_MAX = 1500
KIND_AT = 16  # in a seal


def change(client, streams, number, draw):
    name = f"stream {draw.randrange(4)}"
    stream, chance = streams.setdefault(name, {}), draw.random()
    if chance < 0.8 or len(stream) < 3:
        payload = draw.randbytes(draw.choice([5, 900])).hex()
        stream[client.xadd(name, {"message": payload}, f"{number}-0")] = payload
    elif chance < 0.9:
        client.xdel(name, doomed := draw.choice(list(stream)))
        del stream[doomed]
    elif chance < 0.98:
        client.xtrim(name, len(stream) - 2, approximate=False)
        streams[name] = dict(list(stream.items())[2:])
    else:
        client.delete(name)
        del streams[name]


def removed_kinds(trace):
    """How many segments (0) and layers (1) were removed."""
    trees = {op[3]: op[1] for op in trace if op[0] == "create" and op[2] == "seal"}
    kinds = {trees[op[1]]: op[3][KIND_AT] for op in trace if op[0] == "write" and op[1] in trees and op[2] == 0}
    return Counter(kinds[op[1]] for op in trace if op[0] == "unlink" and op[2] == "seal")


def steps_in_history(trace):
    inodes, steps = set(), []
    for moment, op in enumerate(trace, 1):
        if op[0] in ("mkdir", "create") and (op[1] in inodes or op[2] == "history"):
            inodes.add(op[3])
        if op[1] in inodes:
            steps.append(moment)
    return steps


async def live(directory, shards, draw):
    """The disk's record, and the streams after each command."""
    states = [{}]
    with mounted(directory) as disk:
        async with node_on(disk, directory, shards) as node:
            await node.wait_ready()
            with redis.Redis(port=node.resp_port, decode_responses=True) as client:
                for number in range(1, COMMANDS_MAX):
                    states.append(copy.deepcopy(states[-1]))
                    change(client, states[-1], number, draw)
                    disk.note(b"acknowledged")
                    await pace(0.04)  # upkeep goes by the clock
                    if number % 10 == 0 and min((removed := removed_kinds(disk.trace()))[0], removed[1]) >= 4:
                        return disk.trace(), states
    pytest.fail(f"too few trees were compacted: {removed}")


@pytest.mark.timeout(1200)
async def test_no_power_cut_in_a_flush_or_a_compaction_changes_a_stream(shards, is_long):
    draw = random.Random(38)
    with memory_directory() as directory:
        trace, states = await live(directory / "disk", shards, draw)
        steps = steps_in_history(trace)
        moments = range(steps[0], len(trace) + 1) if is_long else draw.sample(steps, 40)
        for moment, image in cuts({}, trace, moments, draw):
            acknowledged = sum(op[0] == "note" for op in trace[:moment])
            found = await content_of(write_image(directory / "cut", image) / "node", shards)
            found = {name: stream for name, stream in found.items() if stream}  # DEL leaves an empty channel
            assert found in states[acknowledged : acknowledged + 2], f"after {moment}: {trace[moment - 1][:3]}"
    print(f"{len(moments)} cuts, {len(steps)} steps in history, removed: {removed_kinds(trace)}")
