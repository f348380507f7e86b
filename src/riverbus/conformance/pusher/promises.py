"""Which answers of a Pusher server are right: for each question a sentence, and the answers that make it true.

They are those of https://pusher.com/docs/channels/library_auth_reference/pusher-websockets-protocol/ and .../rest-api/.
Where these leave the answer open, several are right.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterator, Mapping

from riverbus.conformance.pusher.questions import UNREADABLE, answers
from riverbus.conformance.pusher.site import Backend, Site, connected, in_words
from riverbus.conformance.verdicts import Result, Unreachable, Verdict

_REFUSED = r"(subscription_)?error .*"
_JOINED = "subscription_succeeded"
_NOTHING_DONE = r"\{\}"

# By group and question: what holds, and the answers by which it does, as a regular expression.
PROMISES: dict[str, dict[str, tuple[str, str]]] = {
    "pages": {
        "connect": (
            "The first message names the client's socket id, and after how many silent seconds it should ping.",
            "pusher:connection_established str int",
        ),
        "an unknown key": (
            "A client with an unknown key gets an error, and disconnected.",
            "error 4001, closed .*",
        ),
        "ping": ("The server answers a client's ping.", "pong"),
        "an event that nobody knows": ("An unknown message does not end the connection.", r"nothing|error \d+"),
        "a message that is no JSON": ("A message that is no JSON does not end it, either.", r"nothing|error \d+"),
    },
    "channels": {
        "subscribe": ("Every client may subscribe to a public channel.", _JOINED),
        "subscribe twice": ("A second subscription to the same channel does no harm.", rf"{_JOINED}(, .*)?"),
        "unsubscribe": ("A client may leave a channel in which it isn't.", "nothing"),
        "subscribe to `a b`": ("A name with a space is refused.", _REFUSED),
        "subscribe to a name of 201 characters": ("A name of 201 characters is refused.", _REFUSED),
        "subscribe to a private channel": (
            "With the backend's signature a client gets into a private channel.",
            _JOINED,
        ),
        "subscribe to a private channel without `auth`": (
            "No client gets into a private channel without a signature.",
            _REFUSED,
        ),
        "subscribe to a private channel with another one's `auth`": ("A signature is for one channel only.", _REFUSED),
        "subscribe to an encrypted channel": ("An encrypted channel takes clients as a private one does.", _JOINED),
        "subscribe to a cache channel without events": (
            "Who subscribes to a cache channel learns that there is no event yet.",
            f"{_JOINED}, cache_miss",
        ),
        "subscribe to a cache channel with an event": (
            "Who subscribes to a cache channel gets its newest event.",
            f'{_JOINED}, news "?x"?',
        ),
    },
    "presence": {
        "subscribe to a presence channel": (
            "Who comes to a presence channel gets the list of its members.",
            rf'{_JOINED} \{{"presence": \{{.*"count": 1.*',
        ),
        "subscribe to a presence channel without `channel_data`": (
            "Nobody comes in without a name.",
            _REFUSED,
        ),
        "a user comes to a presence channel": ("Members learn who is new.", r'member_added \{"user_id": "bob".*'),
        "he comes with a second page": ("A second connection of the same user is no new member.", "nothing"),
        "he closes one of them": ("While one of his connections is there, so is the member.", "nothing"),
        "he leaves the channel": ("Members learn when one has gone.", r'member_removed \{"user_id": "bob"\}'),
    },
    "client events": {
        "he sends a client event": (
            "A client event reaches the others in the channel, with the sender's user_id.",
            "client-a .* user_id 'bob'",
        ),
        "a client event in a public channel": (
            "A public channel takes no client events, and the client gets an error.",
            r"error 4301",
        ),
        "a client event in a channel without a subscription": (
            "A client sends nothing to channels in which it isn't.",
            "error 4301",
        ),
        "a client event of 30 KB": ("A client event has 10 KiB at most.", f"{_JOINED}, error 4301"),
        "12 client events at once": (
            "A client may send 10 events a second, and gets an error for each further one.",
            "error 4301.*",
        ),
    },
    "users": {
        "sign in": ("A client signs in as a user with the backend's signature.", "signin_success .*"),
        "sign in with a wrong signature": ("A wrong signature is refused.", "error 4009.*"),
        "sign in without an id": ("A user has an id.", "error 4009.*"),
        "subscribe to somebody's user channel": ("Only the user himself hears what is for him.", _REFUSED),
        "an event for a signed-in user": ("A backend reaches a user on each of his connections.", 'news "?x"?'),
        "`terminate_connections` of this user": ("A backend can end a user's connections.", "error 4009, closed 4009"),
    },
    "events of a backend": {
        "POST `events`": ("An event to a channel is taken, though nobody is there.", _NOTHING_DONE),
        "a batch of 5 events": (
            "Clients get a batch in its order.",
            ", ".join(f'{n} "?x"?' for n in "abcde"),
        ),
        "an event with the `socket_id` of one of two pages": (
            "An event leaves out the client whose `socket_id` it names.",
            'nothing and news "?x"?',
        ),
        "an event of an encrypted channel": (
            "The server hands on an encrypted event as it is.",
            r'news \{"nonce": "bm9uY2U=", "ciphertext": "c2VjcmV0"\}',
        ),
        "POST `events` with `info`": (
            "With `info` the answer counts the channel's subscribers.",
            r'\{"channels": \{"nobody": \{"subscription_count": 0\}\}\}',
        ),
        "POST `batch_events`": ("A batch of events is one request.", r'\{("batch": \[\{\}, \{\}\])?\}'),
        "POST `events` without data": ("An event without data is refused.", "4.."),
        "POST `events` whose data is an object": ("Data that is no text is refused.", "4.."),
        "POST `events` to `a b`": ("A name that no client can subscribe to is refused.", "4.."),
        "POST `events` to 101 channels": ("One event goes to 100 channels at most.", "4.."),
        "POST `events` with a name of 201 characters": ("An event's name has 200 characters at most.", "4.."),
        "POST `events` named `pusher:error`": ("An event can't be named as the server's own.", "4.."),
        "POST `events` with 11 KiB": ("An event's data has 10 KiB at most.", "413"),
        "POST `batch_events` with 11 events": ("A batch has 10 events at most.", "4.."),
    },
    "questions of a backend": {
        "GET `channels/NAME`": ("A channel with a client is occupied.", r'\{.*"occupied": true\}'),
        "GET `channels/NAME` of nobody's channel": (
            "A channel without clients is not occupied.",
            r'\{.*"occupied": false\}',
        ),
        "GET `channels`": (
            "The list has the occupied channels of a prefix.",
            r'\{"channels": \{"h-news": \{.*',
        ),
        "GET `channels` of a prefix of nobody's": (
            "Without a channel of the prefix this list is empty.",
            r'\{"channels": \{\}\}',
        ),
        "GET `channels` with `user_count`": ("Users are counted in presence channels only.", "400"),
        "GET `users` of an empty presence channel": (
            "The users of a presence channel are a list.",
            r'\{"users": \[\]\}',
        ),
        "GET `users` of a public channel": ("A public channel has no list of users.", "400"),
        "POST `terminate_connections`": ("Ending the connections of a user who has none is no error.", _NOTHING_DONE),
    },
    "signatures": {
        "a wrong secret": ("A request that is signed with another secret is refused.", "401"),
        "the HTTP status of a refusal": (
            "A refusal has an error's HTTP status: libraries read nothing else.",
            "401",
        ),
        "another body than the signed one": ("The signature is for one body only.", "401"),
        "a signature of an hour ago": ("A signature is good for 10 minutes.", "401"),
    },
}


def check_pusher(site: Site, is_wanted: Callable[[str, str], bool]) -> Iterator[Result]:
    """`is_wanted(group, question)` chooses checks. All are asked, as that takes no longer. Raises Unreachable."""
    return (each for each in judged(asyncio.run(_ask(site))) if is_wanted(each.group, each.name))


def judged(found: Mapping[str, str]) -> Iterator[Result]:
    """Judges the answers, which are given by question."""
    for group, promises in PROMISES.items():
        for question, (asks, accepted) in promises.items():
            answer = found.get(question)
            verdict = Verdict.NOT_SUPPORTED if answer == "404" else Verdict.DIFFERS
            if answer is not None and re.fullmatch(accepted, answer):
                verdict = Verdict.HOLDS
            yield Result(group, question, asks, verdict, "no answer that can be read" if answer is None else answer)


async def _ask(site: Site) -> dict[str, str]:
    try:
        async with connected(site) as client:
            if not client.socket_id:
                raise Unreachable(
                    f"{site.address} does not let a client in: {in_words(client.first)}. Check the app's key in the URL"
                )
        async with site.http(10) as http:
            answer = await Backend(http, site.app).get("/channels")
    except UNREADABLE as error:
        raise Unreachable(f"{site.address}: {error or type(error).__name__}") from None
    if isinstance(answer, int):
        raise Unreachable(f"{site.address} refuses a backend's request with {answer}: is this its app's id and secret?")
    return await answers(site)
