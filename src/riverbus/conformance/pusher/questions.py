"""What a server of the Pusher protocol answers, in a few words for each question.

All questions are asked at once, on connections and channels of their own. promises.py says which answers are right.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any

import httpx2
import msgspec
from websockets.exceptions import WebSocketException

from riverbus.conformance.pusher.site import Backend, Message, Site, WebClient, connected, in_words

STORY_S = 60.0
ANN, BOB = '{"user_id":1,"user_info":{"name":"Ann"}}', '{"user_id":"bob"}'
SEALED = '{"nonce":"bm9uY2U=","ciphertext":"c2VjcmV0"}'  # nobody but the app's own backend can read such data
UNREADABLE = (OSError, ValueError, LookupError, httpx2.HTTPError, WebSocketException)  # no answer, or a malformed one
Answers = dict[str, str]


# What one client says; and what it hears.
ON_A_CLIENT: dict[str, Callable[[WebClient], list[Message | str]]] = {
    "subscribe": lambda client: [client.subscribe("a-news")],
    "subscribe twice": lambda client: [client.subscribe("b-news"), client.subscribe("b-news")],
    "subscribe to `a b`": lambda client: [client.subscribe("a b")],
    "subscribe to a name of 201 characters": lambda client: [client.subscribe("x" * 201)],
    "subscribe to a cache channel without events": lambda client: [client.subscribe("cache-empty")],
    "subscribe to a private channel": lambda client: [client.subscribe("private-i")],
    "subscribe to a private channel without `auth`": lambda client: [
        {"event": "pusher:subscribe", "data": {"channel": client.subscribe("private-a")["data"]["channel"]}}
    ],
    "subscribe to a private channel with another one's `auth`": lambda client: [
        {
            "event": "pusher:subscribe",
            "data": {
                **client.subscribe("private-a")["data"],
                "channel": client.subscribe("private-b")["data"]["channel"],
            },
        }
    ],
    "subscribe to an encrypted channel": lambda client: [client.subscribe("private-encrypted-a")],
    "subscribe to a presence channel": lambda client: [client.subscribe("presence-a", ANN)],
    "subscribe to a presence channel without `channel_data`": lambda client: [client.subscribe("presence-b")],
    "subscribe to somebody's user channel": lambda client: [client.subscribe("#server-to-user-cas")],
    "unsubscribe": lambda client: [client.unsubscribe("nothing")],
    "ping": lambda client: [{"event": "pusher:ping", "data": {}}],
    "an event that nobody knows": lambda client: [{"event": "pusher:nothing", "data": {}}],
    "a message that is no JSON": lambda client: ["{"],
    "a client event in a public channel": lambda client: [client.client_event("c-news")],
    "a client event in a channel without a subscription": lambda client: [client.client_event("private-c")],
    "a client event of 30 KB": lambda client: [
        client.subscribe("private-d"),
        client.client_event("private-d", "x" * 30_000),
    ],
    "sign in": lambda client: [client.sign_in('{"id":"dan"}')],
    "sign in with a wrong signature": lambda client: [client.sign_in('{"id":"dan"}', "guessed")],
    "sign in without an id": lambda client: [client.sign_in("{}")],
}
# How many messages a right answer has at least, where that is not one.
DUE = {
    "subscribe to a cache channel without events": 2,
    "unsubscribe": 0,
    "an event that nobody knows": 0,
    "a message that is no JSON": 0,
    "a client event of 30 KB": 2,
}


def event(site: Site, channel: str = "nobody") -> dict[str, Any]:
    return {"name": "news", "channel": site.own(channel), "data": "x"}


def by_a_backend(site: Site) -> dict[str, tuple[str, object]]:
    """Path and body."""
    one, nobody = event(site), site.own("nobody")
    many = {**one, "channel": None, "channels": [site.own(f"{number}") for number in range(101)]}
    return {
        "POST `events`": ("/events", one),
        "POST `events` with `info`": ("/events", {**one, "info": "subscription_count"}),
        "POST `events` whose data is an object": ("/events", {**one, "data": {"a": 1}}),
        "POST `events` without data": ("/events", {"name": "news", "channel": nobody}),
        "POST `events` to 101 channels": ("/events", many),
        "POST `events` to `a b`": ("/events", event(site, "a b")),
        "POST `events` with a name of 201 characters": ("/events", {**one, "name": "x" * 201}),
        "POST `events` with 11 KiB": ("/events", {**one, "data": "x" * 11_264}),
        "POST `events` named `pusher:error`": ("/events", {**one, "name": "pusher:error"}),
        "POST `batch_events`": ("/batch_events", {"batch": [one, one]}),
        "POST `batch_events` with 11 events": ("/batch_events", {"batch": [one] * 11}),
        "GET `channels/NAME` of nobody's channel": (f"/channels/{nobody}", None),
        "GET `channels` of a prefix of nobody's": (f"/channels?filter_by_prefix={nobody}", None),
        "GET `channels` with `user_count`": (f"/channels?info=user_count&filter_by_prefix={nobody}", None),
        "GET `users` of a public channel": (f"/channels/{nobody}/users", None),
        "GET `users` of an empty presence channel": (f"/channels/{site.own('presence-nobody')}/users", None),
    }


def summary(answer: Any) -> str:
    """An error by its status, which soketi has only in the body; else the body, without soketi's `ok`."""
    if isinstance(answer, httpx2.Response):
        answer = answer.json() if answer.status_code == 200 else answer.status_code
    if isinstance(answer, int) or "code" in answer:
        return f"{answer if isinstance(answer, int) else answer['code']}"
    return json.dumps({name: value for name, value in answer.items() if name != "ok"})


async def ask(backend: Backend, path: str, body: object) -> str:
    if body is not None:
        return summary(await backend.post(path, body))
    path, _, search = path.partition("?")
    return summary(await backend.get(path, **dict(part.split("=") for part in search.split("&") if part)))


# --- questions of several steps ---------------------------------------------------------------------------------------


async def connecting(site: Site) -> Answers:
    async with connected(site) as client, connected(site, "nobody") as stranger:
        data = json.loads(client.first["data"])
        kinds = " ".join(type(data[name]).__name__ for name in ("socket_id", "activity_timeout"))
        return {
            "connect": f"{client.first['event']} {kinds}",
            "an unknown key": f"{in_words(stranger.first)}, {await stranger.heard(due=1)}",
        }


async def members_come_and_go(site: Site) -> Answers:
    """What Ann hears of Bob, who has two connections."""
    found = {}
    async with connected(site) as ann:
        await ann.join("presence-e", ANN)
        async with connected(site) as bob:
            await bob.join("presence-e", BOB)
            found["a user comes to a presence channel"] = await ann.heard(due=1)
            async with connected(site) as again:
                await again.join("presence-e", BOB)
                found["he comes with a second page"] = await ann.heard()
            found["he closes one of them"] = await ann.heard()
            await bob.say(bob.client_event("presence-e"))
            found["he sends a client event"] = await ann.heard(due=1)
            await ann.say(ann.client_event("presence-e"))
            found["a user whose id is a number sends a client event"] = await bob.heard(due=1)
            await bob.say(bob.unsubscribe("presence-e"))
            found["he leaves the channel"] = await ann.heard(due=1)
    return found


async def many_client_events(site: Site) -> Answers:
    async with connected(site) as client:
        await client.join("private-f")
        await client.say(*[client.client_event("private-f")] * 12)
        return {"12 client events at once": await client.heard(due=1)}


async def user_is_ended(site: Site, backend: Backend) -> Answers:
    user = site.own("eve")
    async with connected(site) as client:
        await client.say(client.sign_in(json.dumps({"id": user})))
        await client.heard(due=1)
        await client.say({"event": "pusher:subscribe", "data": {"channel": f"#server-to-user-{user}"}})
        await client.heard(due=1)
        await backend.post("/events", {**event(site), "channel": f"#server-to-user-{user}"})
        for_user = await client.heard(due=1)
        await backend.post(f"/users/{user}/terminate_connections", {})
        at_the_end = await client.heard(due=2)
        return {"an event for a signed-in user": for_user, "`terminate_connections` of this user": at_the_end}


async def nobody_is_ended(site: Site, backend: Backend) -> Answers:
    answer = await ask(backend, f"/users/{site.own('nobody')}/terminate_connections", {})
    return {"POST `terminate_connections`": site.short(answer)}


async def events_of_a_backend(site: Site, backend: Backend) -> Answers:
    async with connected(site) as client, connected(site) as other:
        for each in (client, other):
            await each.say(each.subscribe("g-news"), each.subscribe("private-encrypted-g"))
        await asyncio.gather(client.heard(due=2), other.heard(due=2))
        batch = [{**event(site, "g-news"), "name": name} for name in "abcde"]
        await backend.post("/batch_events", {"batch": batch})
        found = {"a batch of 5 events": await client.heard(due=len(batch))}
        await other.heard(due=len(batch))
        await backend.post("/events", {**event(site, "g-news"), "socket_id": client.socket_id})
        heard = await asyncio.gather(client.heard(), other.heard(due=1))
        found["an event with the `socket_id` of one of two pages"] = " and ".join(heard)
        await backend.post("/events", {**event(site, "private-encrypted-g"), "data": SEALED})
        return {**found, "an event of an encrypted channel": await client.heard(due=1)}


async def cached_event(site: Site, backend: Backend) -> Answers:
    await backend.post("/events", event(site, "cache-g"))
    async with connected(site) as client:
        return {"subscribe to a cache channel with an event": await client.join("cache-g", due=2)}


async def occupied_channel(site: Site, backend: Backend) -> Answers:
    async with connected(site) as client:
        await client.join("h-news")
        return {
            "GET `channels/NAME`": site.short(await ask(backend, f"/channels/{site.own('h-news')}", None)),
            "GET `channels`": site.short(await ask(backend, f"/channels?filter_by_prefix={site.own('h-')}", None)),
        }


async def wrong_requests(site: Site, backend: Backend) -> Answers:
    """Each differs from a good one in one thing."""
    client, path, body = backend.client, f"/apps/{site.app.id}/events", json.dumps(event(site)).encode()
    old = {"auth_timestamp": f"{time.time() - 3600:.0f}"}
    guess = await Backend(client, msgspec.structs.replace(site.app, secret="?")).post("/events", event(site))
    return {
        "a wrong secret": summary(guess),
        "the HTTP status of a refusal": f"{guess.status_code}",
        "another body than the signed one": summary(
            await client.post(path, params=backend.signed("POST", path, {}, b"x"), content=body)
        ),
        "a signature of an hour ago": summary(
            await client.post(path, params=backend.signed("POST", path, old, body), content=body)
        ),
    }


async def answers(site: Site) -> Answers:
    """The answers, by question. A question without a readable answer is missing."""
    found: Answers = {}

    async def on_a_client(title: str, messages: Callable[[WebClient], list[Message | str]]) -> Answers:
        async with connected(site) as client:
            await client.say(*messages(client))
            return {title: await client.heard(DUE.get(title, 1))}

    async def by_backend(title: str, path: str, body: object) -> Answers:
        return {title: site.short(await ask(backend, path, body))}

    async def heeded(story: Awaitable[Mapping[str, str]]) -> None:
        with suppress(*UNREADABLE, TypeError):
            async with asyncio.timeout(STORY_S):
                found.update(await story)

    async with site.http(20) as http:
        backend = Backend(http, site.app)
        await asyncio.gather(
            *(heeded(on_a_client(title, messages)) for title, messages in ON_A_CLIENT.items()),
            *(heeded(by_backend(title, *asked)) for title, asked in by_a_backend(site).items()),
            *(heeded(story(site)) for story in (connecting, members_come_and_go, many_client_events)),
            *(
                heeded(story(site, backend))
                for story in (events_of_a_backend, cached_event, occupied_channel, wrong_requests)
            ),
        )
        # A ban comes last, because it makes the private subscribers that have identified no user reconnect.
        await asyncio.gather(heeded(user_is_ended(site, backend)), heeded(nobody_is_ended(site, backend)))
    return found
