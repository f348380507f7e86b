"""No command and no HTTP route gives a channel's messages to a credential that lacks the channel's permission.

The commands and the routes come from the product's own tables, so a new one is tried without a change to this file.
A permitted credential sends the same requests, which shows that the requests do find the messages.
"""

from __future__ import annotations

import asyncio
import json
import re
import time
from contextlib import asynccontextmanager, suppress
from hashlib import sha1
from itertools import count, product

import hiredis
import httpx2
import pytest
from msgspec.structs import replace
from websockets.asyncio.client import connect

from riverbus.core.pusher.signatures import sign
from riverbus.messages.tokens import Rights, issue
from riverbus.runtime.admin.guards import Guard
from riverbus.runtime.admin.server import application
from riverbus.runtime.config.apps import BUILT_IN
from riverbus.runtime.pusher.dispatch import Route
from riverbus.runtime.streams import responses
from tests.kit.deadlines import deadline
from tests.kit.plugin import variation
from tests.kit.redis_server import redis_server
from tests.kit.waiting import pace
from tests.runtime.pusher.edges import serving
from tests.runtime.pusher.serving import Backend
from tests.runtime.security.command_lines import DUMPED, ID, LEAVES, NAME, OWN, has_names, lines_of
from tests.runtime.test_defaults import PLACES, served_at

SECRET = b"salary-of-ann"
COMMANDS = "+@all -@admin -flushall -flushdb -swapdb -script|flush -function|flush -function|delete +slowlog"
APP_SECRET, OTHER_SECRET = "the secret of the app, which is long enough", "the secret of another app, also long"
CONFIG = f"""
[[user]]
name = "default"
password = "pw"
rules = "~* &* +@all"
[[user]]
name = "permitted"
password = "pw"
rules = "~* &* {COMMANDS}"
[[user]]
name = "stranger"
password = "pw"
rules = "~* resetchannels &*.own {COMMANDS}"
[[app]]
id = "1"
key = "key"
secret = "{APP_SECRET}"
prefix = "1:"
stream_prefix = "1:"
[[app]]
id = "2"
key = "other"
secret = "{OTHER_SECRET}"
[admin]
token = "the token for monitoring"
operator_token = "the token for operators"
"""
SCRIPT = "return redis.pcall(unpack(ARGV))"
LIBRARY = "#!lua name=all\nredis.register_function('run', function(_, words) return redis.pcall(unpack(words)) end)"
PUBLISH = f"BUS.PUBLISH {NAME} {SECRET.decode()}"
CONSUME = f"XREADGROUP GROUP g c STREAMS {NAME} >"
# How a message comes to be stored. Names that begin with `shared` have the rule `streams = "shared"`.
STORIES = {
    "apart-channel": [PUBLISH],
    "apart-group": [f"XGROUP CREATE {NAME} g 0 MKSTREAM CHANNEL", PUBLISH, CONSUME, PUBLISH],
    "shared-channel": [PUBLISH],
    "shared-stream": [f"XADD {NAME} 1-0 f v", f"XGROUP CREATE {NAME} g 0", PUBLISH, CONSUME, PUBLISH],
}
# What a command may have prepared for these reads, for example by moving the messages to another name or database.
AFTERWARDS = [f"XRANGE {OWN} - +", f"XRANGE {OWN} - + CHANNEL", "SELECT 1", f"XRANGE {NAME} - +"]
KNOWN_READERS = {"xrange", "xrevrange", "xread", "xreadgroup", "xclaim", "xautoclaim", "xinfo|stream", "dump"}
KNOWN_READERS |= {"bus.read", "bus.subscribe", "rename", "renamenx", "move"}
WAYS = {
    "alone": lambda words: [words],
    "pipeline": lambda words: [[b"SET", b"x", b"1"], [b"GET", b"x"], words, [b"SET", b"x", b"1"], [b"GET", b"x"]],
    "transaction": lambda words: [[b"MULTI"], [b"SELECT", b"2"], [b"SELECT", b"0"], words, [b"EXEC"]],
    "script": lambda words: [[b"EVAL", SCRIPT.encode(), b"0", *words]],
    "stored script": lambda words: [[b"EVALSHA", sha1(SCRIPT.encode()).hexdigest().encode(), b"0", *words]],
    "read-only script": lambda words: [[b"EVAL_RO", SCRIPT.encode(), b"0", *words]],
    "function": lambda words: [[b"FCALL", b"run", b"0", *words]],
    "RESP3": lambda words: [[b"HELLO", b"3"], words],
}


class Redis:
    """Sends pipelines to a port, each on a connection of its own."""

    def __init__(self, port):
        self.port, self.dumped = port, b""
        self._numbers, self._room = count(), asyncio.Semaphore(40)

    def words(self, line, name, id_=b"0-1"):
        values = {NAME: name.encode(), OWN: f"{name}.own".encode(), ID: id_, DUMPED: self.dumped}
        return [values.get(word, word.encode()) for word in line.split()]

    @asynccontextmanager
    async def sent(self, user, commands):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        try:
            writer.write(b"".join(hiredis.pack_command(tuple(each)) for each in [("AUTH", user, "pw"), *commands]))
            yield reader, writer
        finally:
            writer.close()

    async def output(self, user, commands):
        """Returns all bytes that the commands get in reply, up to the end of the connection."""
        async with self.sent(user, [*commands, ["QUIT"]]) as (reader, _):
            return await reader.read()

    async def replies(self, user, commands):
        parser = hiredis.Reader()
        parser.feed(await self.output(user, commands))
        return [parser.gets() for _ in range(len(commands) + 1)][1:]

    async def stored(self, story):
        """Stores a message under a new name. Returns that name, and the message's ID."""
        name = f"{story}.{next(self._numbers)}"
        replies = await self.replies("default", [self.words(line, name) for line in STORIES[story]])
        assert not any(isinstance(reply, Exception) for reply in replies), replies
        return name, replies[STORIES[story].index(PUBLISH)]

    async def attempt(self, user, story, line, way):
        """Returns whether a command has shown the message to the user, and whether it has changed the history."""
        async with self._room:
            name, id_ = await self.stored(story)
            if OWN in line.partition(NAME)[0]:  # it is the source of the command
                await self.output("default", [["XADD", f"{name}.own", "*", "f", "v"]])
            history = [self.words(f"XRANGE {NAME} - + CHANNEL", name)]
            before = await self.output("default", history)
            commands = [*WAYS[way](self.words(line, name, id_)), *(self.words(each, name) for each in AFTERWARDS)]
            if line.endswith("SINCE 0-0"):  # the history follows the confirmation
                is_shown = await self.hears(user, commands[: -len(AFTERWARDS)], None)
            else:
                is_shown = SECRET in await self.output(user, commands)
            return is_shown, await self.output("default", history) != before

    async def hears(self, user, commands, name):
        """True if the commands receive the message, and False if they are refused. It is published until then."""
        async with self.sent(user, commands) as (reader, _), publishing(self, name):
            received = b""
            while SECRET not in received and b"NOPERM" not in received:
                part = await reader.read(65536)
                assert part, received
                received += part
            return SECRET in received


@asynccontextmanager
async def publishing(redis, name, message=SECRET):
    async def publish():
        for _ in range(2000 if name else 0):
            await redis.output("default", [["PUBLISH", name, message], ["SPUBLISH", name, message]])
            await pace(0.02)

    task = asyncio.create_task(publish())
    try:
        yield
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


@asynccontextmanager
async def prepared(place, path):
    async with served_at(place, path, CONFIG) as (node, front, web):
        redis = Redis(front.resp_port)
        setup = [["BUS.RULE", "SET", "shared*", "STREAMS", "shared"], ["SCRIPT", "LOAD", SCRIPT]]
        setup += [["FUNCTION", "LOAD", LIBRARY], ["CONFIG", "SET", "slowlog-log-slower-than", "0"]]
        setup += [["XADD", "model", "*", "f", "v"], ["DUMP", "model"]]
        *others, redis.dumped = await redis.replies("default", setup)
        assert not any(isinstance(reply, Exception) for reply in others), others
        yield redis, node, web


async def outcomes(redis, user, cases):
    return dict(zip(cases, await asyncio.gather(*[redis.attempt(user, *case[1:]) for case in cases]), strict=True))


def test_every_command_that_takes_a_name_has_a_valid_line():
    """If this fails for a new command, give its placeholders values in command_lines.py."""
    assert [row.name for row in LEAVES if has_names(row) and not lines_of(row.name)] == []


@pytest.mark.full
@pytest.mark.parametrize("place", ["node", variation("worker"), "edge"])
async def test_no_command_shows_or_changes_the_history_of_a_forbidden_channel(tmp_path, place):
    rows = [row for row in LEAVES if row.name not in ("quit", "reset")]  # these would end the attempt
    cases = [
        (row.name, story, line, "alone")
        for row in rows
        for line in lines_of(row.name)
        for story in (STORIES if NAME in line.split() else ["apart-group"])
    ]
    async with prepared(place, tmp_path) as (redis, _, _):
        found = await outcomes(redis, "stranger", cases)
        assert [case for case, outcome in found.items() if any(outcome)] == []

        control = await outcomes(redis, "permitted", cases)
        assert {case[0] for case, (is_shown, _) in control.items() if is_shown} >= KNOWN_READERS
        assert {case[0] for case, (_, is_changed) in control.items() if is_changed} >= {"del", "set", "xtrim", "xadd"}

        # One line for each command, story and outcome, in each other way of running a command.
        effective = {
            (*case[:2], outcome, "CHANNEL" in case[2]): case for case, outcome in control.items() if any(outcome)
        }
        wrapped = [(*case[:3], way) for case in effective.values() for way in WAYS if "subscribe" not in case[0]]
        found = await outcomes(redis, "stranger", wrapped)
        assert [case for case, outcome in found.items() if any(outcome)] == []
        control = await outcomes(redis, "permitted", [case for case in wrapped if case[0] == "xrange"])
        assert {case[3] for case, (is_shown, _) in control.items() if is_shown} == set(WAYS)


@pytest.mark.full
@PLACES
async def test_no_waiting_command_receives_from_a_forbidden_channel(tmp_path, place):
    subscribing = [row for row in LEAVES if re.search("(?<!un)subscribe", row.name)]
    blocking = [row for row in LEAVES if "blocking" in row.flags and "BLOCK" in row.usage]
    lines = [lines_of(row.name)[0] for row in subscribing]
    lines += [
        next(line for line in lines_of(row.name) if "BLOCK 1" in line and "CLAIM" not in line) for row in blocking
    ]
    assert len(lines) >= 6
    async with prepared(place, tmp_path) as (redis, _, _):
        for number, (line, user) in enumerate(product(lines, ("stranger", "permitted"))):
            name = f"shared.{number}"
            await redis.output(user, [["XGROUP", "CREATE", name, "g", "0", "MKSTREAM"]])  # still an ordinary stream
            durable = [["CLIENT", "SETNAME", "durable:same"]] if "SUBSCRIBE" in line else []
            commands = [*durable, redis.words(line.replace("BLOCK 1", "BLOCK 0"), name)]
            assert await redis.hears(user, commands, name) is (user == "permitted"), (line, user)


@pytest.mark.full
@PLACES
async def test_a_user_without_channels_uses_streams_as_on_redis(tmp_path, place):
    lines = """XGROUP CREATE @name g 0 MKSTREAM; XADD @name 1-0 f v; XADD @name MAXLEN 5 2-0 f w; XRANGE @name - +;
        XREAD BLOCK 1 STREAMS @name 0; XREADGROUP GROUP g c COUNT 1 STREAMS @name >; XCLAIM @name g d 0 1-0;
        XREADGROUP GROUP g c BLOCK 1 STREAMS @name >; XACK @name g 1-0; MULTI; XDEL @name 1-0; XRANGE @name - +; EXEC;
        RENAME @name other; RENAME other @name; EXPIRE @name 100; XTRIM @name MAXLEN 0; SET @name v; DEL @name"""
    rules = ["on", ">pw", "~*", "resetchannels", "+@all"]
    async with prepared(place, tmp_path) as (ours, _, _):
        with redis_server(tmp_path, "--user", "stranger", *rules) as port:
            for name in ("apart", "shared"):
                commands = [ours.words(line, name) for line in lines.split(";")]
                assert await ours.output("stranger", commands) == await Redis(port).output("stranger", commands)


# --- HTTP -------------------------------------------------------------------------------------------------------------

EVENT = json.dumps({"event": "paid", "data": SECRET.decode()}).encode()
CHANNEL = "private-payroll"
QUERIES = ("", "since=0-0", "offset=-1", "offset=-1&live=sse", "offset=-1&live=long-poll")


async def public_routes():
    """Returns the method and the path of each route of the HTTP port."""
    async with serving() as front:
        server = front.server
        routes = [route for _, route in server._router._patterns]
        routes += [each for owner in (server, server._streams) for each in vars(owner).values() if type(each) is Route]
    found = {(method, route.path) for route in routes for method in route.methods or responses.METHODS if route.path}
    return sorted(found, key=lambda each: (each[0] not in ("GET", "HEAD"), each[0] == "DELETE", each))


def path_of(pattern):
    values = {"app": "1", "key": "key", "channel": CHANNEL, "name": CHANNEL}
    return re.sub(r"\{(\w+)[^}]*\}", lambda found: values.get(found[1], "x"), pattern)


async def is_shown(web, method, url, headers, body):
    """True if a response has the message. An event stream is read until it has the message, or ends."""
    received = b""
    async with web.stream(method, url, headers=headers, content=body) as answer:
        async for part in answer.aiter_bytes():
            if SECRET in (received := received + part):
                break
    return SECRET in received or SECRET.hex().encode() in received


async def socket_hears(web, authorize):
    async with connect(f"{web.base_url}/app/key?protocol=7".replace("http", "ws", 1)) as page:
        socket_id = json.loads(json.loads(await page.recv())["data"])["socket_id"]
        data = {"channel": CHANNEL, "auth": authorize(f"{socket_id}:{CHANNEL}"), "since": "0-0"}
        await page.send(json.dumps({"event": "pusher:subscribe", "data": data}))
        async for frame in page:
            if SECRET.decode() in frame or "error" in json.loads(frame)["event"]:
                return SECRET.decode() in frame
    return False


@pytest.mark.full
@PLACES
async def test_no_route_of_the_http_port_shows_a_forbidden_channel(tmp_path, place):
    def token(secret=APP_SECRET, **rights):
        return issue(secret, Rights(**rights), "ann", None, time.time(), 3600)

    everything = {"read": ("*",), "subscribe": ("*",), "history": ("*",)}
    tokens = {
        "nothing": "",
        "token for streams": token(read=("*",), subscribe=("private-other",), history=("private-other",)),
        "token of another app": token(OTHER_SECRET, **everything),
        "secret of another app": OTHER_SECRET,
        "monitoring": "the token for monitoring",
        "permitted token": token(**everything),
    }
    secrets = {"signature of another app": OTHER_SECRET, "permitted signature": APP_SECRET}
    batch = json.dumps({"reads": [{"name": CHANNEL, "offset": "-1"}]}).encode()
    routes, shown = await public_routes(), {name: set() for name in tokens | secrets}
    async with prepared(place, tmp_path) as (redis, _, web):
        name = f"1:{CHANNEL}"
        await redis.output("default", [["XGROUP", "CREATE", name, "g", "0", "MKSTREAM", "CHANNEL"]])
        await redis.output("default", [["PUBLISH", name, EVENT]])
        async with publishing(redis, name, EVENT):
            for who, given in tokens.items():
                if await socket_hears(web, lambda _, given=given: given):
                    shown[who].add("/app/{key}")
            for who, secret in secrets.items():
                if await socket_hears(web, lambda text, secret=secret: f"key:{sign(secret, text)}"):
                    shown[who].add("/app/{key}")
            for (method, pattern), query, who in product(routes, QUERIES, shown):
                if "permitted" in who and "/users/" in pattern:
                    continue  # it would ban the permitted user
                path, body, headers = path_of(pattern), batch if method == "POST" else b"", {}
                params = dict(httpx2.QueryParams(query))
                if who in secrets:
                    app = replace(BUILT_IN, key="key", secret=secrets[who])
                    params = Backend(web, app).signed(method, path, params, body)
                elif tokens[who]:
                    headers["authorization"] = f"Bearer {tokens[who]}"
                if await is_shown(web, method, httpx2.URL(path, params=params), headers, body):
                    shown[who].add(pattern)
    assert {who: paths for who, paths in shown.items() if paths and "permitted" not in who} == {}
    assert shown["permitted token"] >= {
        "/app/{key}",
        "/sse/{key}/{channel}",
        "/streams/{key}/{name}",
        "/streams/{key}/",
    }
    assert shown["permitted signature"] >= {"/app/{key}", "/apps/{app}/channels/{channel}/history"}


@pytest.mark.full
@PLACES
async def test_the_token_for_monitoring_reads_no_message_and_no_value(tmp_path, place):
    routes = application(None, list, Guard()).routes  # the console's server forwards to these
    name = f"1:{CHANNEL}"
    queries = [{}, {"channel": name}, {"key": name}, {"key": "text"}, {"key": name, "group": "g"}, {"stream": CHANNEL}]
    tokens = {"nothing": "", "monitoring": "the token for monitoring", "operator": "the token for operators"}
    shown = {who: set() for who in tokens}
    async with (
        prepared(place, tmp_path) as (redis, node, _),
        httpx2.AsyncClient(
            base_url=f"http://127.0.0.1:{node.admin_port}", timeout=deadline(30), trust_env=False
        ) as web,
    ):
        setup = [["XGROUP", "CREATE", name, "g", "0", "MKSTREAM", "CHANNEL"], ["PUBLISH", name, EVENT]]
        await redis.output("default", [*setup, redis.words(CONSUME, name), ["SET", "text", SECRET]])
        for route, query, who in product(routes, queries, tokens):
            headers = {"authorization": f"Bearer {tokens[who]}"} if tokens[who] else {}
            for method in route.methods - {"HEAD"} if who != "operator" else route.methods & {"GET"}:
                url, body = httpx2.URL(path_of(route.path), params=query), json.dumps(query).encode()
                if await is_shown(web, method, url, headers, body if method == "POST" else b""):
                    shown[who].add(route.path)
    assert shown["nothing"] == shown["monitoring"] == set()
    assert shown["operator"] >= {"/api/history", "/api/key"}
