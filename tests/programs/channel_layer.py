"""The scenario of channels_redis' standard layer. scenario.py describes its input and output.

Of a group's two consumers, one reads only at the end, and must get everything. The other reads all the time. The layer
delivers at most once, so that one may lose a message with each `receive` that fails.
"""

import asyncio
import json
import sys

from channels_redis.core import RedisChannelLayer
from redis import RedisError

WRITES_MAX = 3000
PAUSE_S = 0.1
END = -1


def new_layer():
    given = json.loads(sys.argv[1])
    sample = {}
    exec(given["layer_sample"], sample)  # noqa: S102 - the sample of the manual
    if "sentinels" in given:
        host = sample["sentinels"] | {"sentinels": [("127.0.0.1", port) for port in given["sentinels"]]}
    else:
        host = sample["proxy"] | {"address": f"redis://127.0.0.1:{given['port']}"}
    return RedisChannelLayer([host], capacity=WRITES_MAX + 1, expiry=3600)


async def receive_all(layer, channel):
    """The numbers, and how often it failed."""
    numbers, failures = [], 0
    while END not in numbers and failures < WRITES_MAX:
        try:
            numbers.append((await layer.receive(channel))["number"])
        except RedisError as error:
            print(repr(error), file=sys.stderr)
            failures += 1
            await asyncio.sleep(PAUSE_S)
    return numbers, failures


async def main():
    sender, live, late = new_layer(), new_layer(), new_layer()
    channels = {layer: await layer.new_channel() for layer in (live, late)}
    for channel in channels.values():
        await sender.group_add("room", channel)
    receiving = asyncio.create_task(receive_all(live, channels[live]))
    ended = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    acknowledged = set()
    for number in range(WRITES_MAX):
        try:
            await sender.group_send("room", {"number": number})
        except RedisError as error:
            print(repr(error), file=sys.stderr)
        else:
            acknowledged.add(number)
            print("acknowledged", number, flush=True)
        await asyncio.sleep(PAUSE_S)
        if ended.done():
            break
    for channel in channels.values():
        await sender.send(channel, {"number": END})
    numbers, _ = await receive_all(late, channels[late])
    print("found", json.dumps({"late": numbers}), flush=True)
    numbers, failures = await receiving
    assert len(acknowledged - set(numbers)) <= failures, (numbers, failures)


if __name__ == "__main__":
    asyncio.run(main())
