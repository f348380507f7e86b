"""A token's right `stop` closes a stream, and allows nothing else."""

import pytest

from tests.runtime.streams.streaming import SECRET, URL, append, streaming, token

pytestmark = pytest.mark.virtual_time


def closing(**rights):
    return {"authorization": f"Bearer {token(**rights)}", "stream-closed": "true", "content-type": "application/json"}


async def chunks():
    yield b'"forged"'


async def test_it_stops_and_can_neither_write_nor_read():
    async with streaming() as front:
        client, headers = front.client, closing(stop=("runs/*",))
        await append(front, "Hel")
        refused = [await client.request(method, URL, headers=headers) for method in ("GET", "PUT", "DELETE")]
        refused += [await client.post(URL, headers=headers, content=body) for body in (b'"forged"', chunks())]
        for more in ({"stream-writer": "take"}, {"producer-id": "p", "producer-epoch": "0", "producer-seq": "0"}):
            refused.append(await client.post(URL, headers=headers | more))
        refused.append(await client.post(URL, headers=closing(read=("*",), stop=("runs/8",))))
        assert [each.status_code for each in refused] == [403] * 8
        assert "stream-closed" not in (await client.head(URL, headers=SECRET)).headers

        assert (await client.post(f"{URL}0", headers=headers)).status_code == 404
        assert (await client.post(URL, headers=headers)).status_code == 204
        page = await client.get(URL, headers=SECRET)
        assert (page.json(), page.headers["stream-closed"]) == (["Hel"], "true")


async def test_it_must_not_be_in_a_url():
    async with streaming() as front:
        response = await front.client.get(URL, params={"token": token(read=("*",), stop=("*",))})
        assert (response.status_code, "rights.stop" in response.text) == (401, True)
