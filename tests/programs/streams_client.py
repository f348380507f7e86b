"""The scenario of the official Python client of Durable Streams. scenario.py describes its input and output.

The client has no producers, and repeats no append. So the writer does, with a `seq` that the bus takes only once.
A reader goes on at the offset of its last event.
"""

import asyncio
import json
import sys

import httpx
from durable_streams import AsyncDurableStream, DurableStreamError, SeqConflictError

WRITES_MAX = 3000
TRIES_MAX = 600
PAUSE_S = 0.1
END = -1


async def wait_after(error):
    """Raises it unless another try can help."""
    if isinstance(error, DurableStreamError) and error.status < 500:
        raise error
    print(repr(error), file=sys.stderr)
    await asyncio.sleep(PAUSE_S)


async def append(handle, number, position):
    """Returns how many attempts it took."""
    for attempt in range(1, TRIES_MAX):
        try:
            await handle.append(number, seq=f"{position:09}")
        except SeqConflictError:
            assert attempt > 1, "only an earlier attempt can have stored it"
            return attempt
        except (httpx.TransportError, DurableStreamError) as error:
            await wait_after(error)
        else:
            return attempt
    raise AssertionError("the stream can't be written")


async def follow(handle, live):
    numbers, offset = [], "-1"
    for _ in range(TRIES_MAX):
        try:
            async with handle.stream(offset=offset, live=live) as response:
                async for event in response.iter_events():
                    numbers += event.data
                    offset = event.next_offset
                    if numbers[-1:] == [END]:
                        return numbers[:-1]
        except (httpx.TransportError, DurableStreamError) as error:
            await wait_after(error)
    raise AssertionError("the stream can't be read")


async def main():
    given = json.loads(sys.argv[1])
    url, headers = f"{given['streams']}/runs/{given['name']}", {"Authorization": f"Bearer {given['secret']}"}
    attempts = []
    async with await AsyncDurableStream.create(url, headers=headers, content_type="application/json") as handle:
        readers = {live: asyncio.create_task(follow(handle, live)) for live in ("sse", "long-poll")}
        ended = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
        for number in range(WRITES_MAX):
            attempts.append(await append(handle, number, number))
            print("acknowledged", number, flush=True)
            await asyncio.sleep(PAUSE_S)
            if ended.done():
                break
        await append(handle, END, WRITES_MAX)
        print("found", json.dumps({live: await reader for live, reader in readers.items()}))
        print("attempts", json.dumps(attempts))


if __name__ == "__main__":
    asyncio.run(main())
