"""Who may use a stream, what a browser may do with its content, and the limits of requests."""

import asyncio

import pytest

from riverbus import limits
from riverbus.commands import RevokeTokens, SAdd
from tests.kit.virtual_time import advance
from tests.runtime.pusher.edges import serving
from tests.runtime.streams.streaming import APP, SECRET, URL, WRITER, append, events, streaming, submit, token

pytestmark = pytest.mark.virtual_time
GUARDS = {
    "x-content-type-options": "nosniff",
    "content-security-policy": "sandbox",
    "cross-origin-resource-policy": "same-origin",
    "cache-control": "no-cache, no-store, no-transform",
}


async def test_a_refusal_is_the_same_whether_or_not_the_stream_exists_and_quotes_no_credential(capfd):
    async with streaming() as front:
        reads, writes, other = token(read=("runs/*",)), token(write=("runs/*",)), token(read=("runs/70",))
        cases = [
            ("GET", None, None, 401),
            ("GET", "wrong", None, 401),
            ("GET", reads + "x", None, 401),
            ("GET", None, APP.secret, 401),
            ("POST", None, writes, 401),
            ("GET", None, token(read=("*",), write=("else",)), 401),
            ("GET", None, other, 403),
            ("HEAD", writes, None, 403),
            *((method, reads, None, 403) for method in ("PUT", "POST", "DELETE")),
        ]
        for method, bearer, in_url, status in cases:
            headers, query = (
                {"authorization": f"Bearer {bearer}"} if bearer else {},
                {"token": in_url} if in_url else {},
            )
            one, none = [
                await front.client.request(method, url, headers=headers, params=query) for url in (URL, URL + "1")
            ]
            assert (one.status_code, none.status_code, one.text) == (status, status, none.text)
            assert (bearer or in_url or "no credential") not in one.text + str(one.headers)
            assert ("www-authenticate" in one.headers) == (status == 401)
        assert (await front.client.get(URL, params={"token": reads})).json() == []
        made = await front.client.put(f"/ws{URL}%2F1?token={reads}", headers={"authorization": f"bearer {writes}"})
        assert made.headers["location"] == f"http://{front.address}/ws{URL}%2F1"
    assert not [each for each in (reads, writes, APP.secret) if each in "".join(capfd.readouterr())]


@pytest.mark.parametrize("lapse", ["expiry", "revocation"])
async def test_live_reads_end_within_ten_seconds_of_their_token(lapse):
    async with streaming() as front:
        clock, query = (
            asyncio.get_running_loop().time,
            f"offset=now&token={token(3 if lapse == 'expiry' else 600, read=('*',))}",
        )
        began, poll = clock(), asyncio.create_task(front.client.get(f"{URL}?live=long-poll&{query}"))
        async with events(front, query) as read:
            await anext(read)
            if lapse == "revocation":
                await submit(front, RevokeTokens("1", "ann", front.node.engine.wall_ms() // 1000))
            assert [each async for each in read] == []
        assert (await poll).status_code == 401
        assert clock() - began <= limits.WEB_POLL_S + 0.1


async def test_origins_hold_for_browsers_and_the_built_in_app_is_for_this_machine():
    async with streaming(origins=("https://a.example",)) as front:
        allowed = await front.client.get(URL, headers=SECRET | {"origin": "https://a.example"})
        assert allowed.headers["access-control-allow-origin"] == "https://a.example"
        assert {"stream-next-offset", "etag", "retry-after"} <= {
            *allowed.headers["access-control-expose-headers"].split(", ")
        }
        assert (await front.client.get(URL, headers=SECRET | {"origin": "https://b.example"})).status_code == 403
        asked = {"origin": "https://a.example", "access-control-request-method": "DELETE"}
        assert "DELETE" in (await front.client.options(URL, headers=asked)).headers["access-control-allow-methods"]
    async with serving() as front:
        for headers, status in (({"origin": "https://a.example"}, 403), ({"host": "a.example"}, 403), ({}, 201)):
            assert (await front.client.put("/streams/app-key/a", headers=headers)).status_code == status
        assert (await front.client.get("/streams/app-key/a?token=a.b.c")).status_code == 401


@pytest.mark.parametrize("content_type", ["text/html", "image/svg+xml", "text/javascript", "text/event-stream"])
async def test_content_is_only_ever_a_download(content_type):
    async with streaming() as front:
        client, url = front.client, "/streams/k/page"
        answers = [await client.put(url, headers=SECRET | {"content-type": content_type}, content=b"<script>")]
        answers += [data := await client.get(url, headers=SECRET), await client.head(url, headers=SECRET)]
        answers += [await client.get(url), await client.patch(url), await client.get("/streams/nobody/page")]
        answers += [await client.get(url, headers=SECRET | {"sec-fetch-dest": each}) for each in ("script", "iframe")]
        answers += [await client.get(url, headers=SECRET | {"if-none-match": f'"a", W/{data.headers["etag"]}'})]
        answers += [await client.delete(url, headers=SECRET)]
        assert [each.status_code for each in answers] == [201, 200, 200, 401, 405, 404, 403, 403, 304, 204]
        assert all(GUARDS.items() <= each.headers.items() for each in answers)
        assert (data.headers["content-disposition"], data.headers["content-length"]) == ("attachment", "8")
        assert not [each for each in (answers[2], *answers[-2:]) if "content-length" in each.headers]


async def test_streams_may_also_be_the_prefix_of_a_proxy():
    async with streaming() as front:
        assert (await front.client.post("/streams/apps/1/events")).status_code == 401
        assert (await front.client.get("/streams/up")).json() == {"health": "OK"}
        assert (await front.client.get(f"/streams{URL}", headers=SECRET)).json() == []


@pytest.mark.full
async def test_each_limit_of_a_write_holds_and_stores_nothing():
    async with streaming(stream_bytes_max=14 * limits.MIB) as front:
        largest = "x" * (limits.STREAM_BODY_BYTES_MAX - len('[""]'))
        for messages, cause in (
            ([largest + "x"], "body must have at most"),
            ([0] * (limits.STREAM_MESSAGES_MAX + 1), "messages"),
        ):
            refused = await append(front, *messages)
            assert (refused.status_code, cause in refused.text) == (413, True)
        assert (await append(front, *[0] * limits.STREAM_MESSAGES_MAX)).status_code == 204
        tail = (await append(front, largest)).headers["stream-next-offset"]
        refused = await append(front, largest)
        assert (refused.status_code, "stream_bytes" in refused.text) == (413, True)
        assert (await front.client.head(URL, headers=SECRET)).headers["stream-next-offset"] == tail
        assert front.server.pusher.traffic["1"].stream_messages == limits.STREAM_MESSAGES_MAX + 1


async def test_a_key_of_another_type_is_a_conflict_and_stays():
    async with streaming() as front:
        await submit(front, SAdd(b"1:stream:set", (b"a",)))
        for method in ("GET", "HEAD", "PUT", "POST", "DELETE", "GET"):
            body = b"1" if method == "POST" else None
            assert (
                await front.client.request(method, "/streams/k/set", headers=WRITER, content=body)
            ).status_code == 409


async def test_the_quotas_of_an_app_count_writes_and_live_readers():
    async with streaming(events_per_second=2, web_clients_max=2) as front:
        assert [(await append(front, 1)).status_code for _ in range(2)] == [204, 429]
        poll = asyncio.create_task(front.client.get(f"{URL}?offset=now&live=long-poll", headers=SECRET))
        async with events(front):
            await advance(1)
            for live in ("sse", "long-poll"):
                assert (await front.client.get(f"{URL}?offset=-1&live={live}", headers=SECRET)).status_code == 429
            accepts = SECRET | {"accept": "text/event-stream"}  # as PyPI's client, which does not reconnect
            assert (await front.client.get(f"{URL}?offset=-1&live=sse", headers=accepts)).status_code == 429
            # An EventSource would give up at that status.
            told = await front.client.get(f"{URL}?offset=-1&live=sse", headers=accepts | {"cache-control": "no-cache"})
            assert (told.status_code, "retry: " in told.text, "data:" in told.text) == (200, True, False)
            assert (await front.client.get(URL, headers=SECRET)).json() == [1]
            poll.cancel()
        await advance(1)
        assert (front.server.pusher.traffic["1"].connected, front.server.pusher.registry.blocked.count) == (0, 0)
