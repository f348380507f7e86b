"""A stream is replaced by one with the same ids, while its readers are away."""

import pytest

from riverbus.commands import Del, XAdd, stream_entry
from riverbus.messages import MessageId
from tests.runtime.streams.streaming import KEY, SECRET, URL, append, events, streaming, submit

pytestmark = pytest.mark.virtual_time
NEXT = "stream-next-offset"


@pytest.mark.parametrize("id_", [MessageId(1, 1), MessageId(2**60, 0)], ids=["past", "future"])
async def test_every_kind_of_read_resumes_its_own_stream_and_no_other(id_):
    async def replace_stream():
        await submit(front, Del((KEY,)))
        await submit(front, XAdd(KEY, stream_entry(b"1"), id_))

    async def get(query):
        return await front.client.get(f"{URL}?{query}", headers=SECRET)

    async with streaming() as front:
        await replace_stream()
        offset = (await get("")).headers[NEXT]
        assert (await front.client.head(URL, headers=SECRET)).headers[NEXT] == offset
        tail = (await append(front, 2)).headers[NEXT]
        assert (await get(f"offset={offset}")).json() == (await get(f"offset={offset}&live=long-poll")).json() == [2]
        async with events(front, **{"last-event-id": offset}) as read:
            assert await anext(read) == ([2], tail)
        await replace_stream()
        await append(front, 3, 4)
        for live in ("", "long-poll", "sse"):
            assert [(await get(f"offset={each}&live={live}")).status_code for each in (offset, tail)] == [410, 410]
