"""The servers of a copy as a test sees them. They are read without the copy's own code."""

import asyncio

from riverbus.client.address import parse_url
from riverbus.client.connection import encode_command
from riverbus.client.dialer import AnyNodeDialer
from riverbus.copying.copier import Copier
from riverbus.copying.report import Plan
from riverbus.copying.server import Server
from riverbus.copying.undo_file import UndoReader
from riverbus.copying.undoing import Undoer

READS = {b"string": ["GET"], b"hash": ["HGETALL"], b"list": ["LRANGE", 0, -1], b"zset": ["ZRANGE", 0, -1, "WITHSCORES"]}
OF_STREAMS = (b"length", b"last-generated-id", b"entries-added", b"max-deleted-entry-id")
OF_GROUPS = (b"last-delivered-id", b"entries-read", b"pending")


class Side:
    def __init__(self, url, cluster=None):
        self.url = url
        self.cluster = cluster

    async def __aenter__(self):
        self._connection = await AnyNodeDialer(parse_url(f"{self.url}?reply_timeout=60")).dial()
        return self

    async def __aexit__(self, *_):
        self._connection.close("the test has ended")

    def __call__(self, line, *more):
        words = [each if isinstance(each, bytes) else str(each).encode() for each in (*line.split(), *more)]
        return self._connection.call(encode_command(*words))

    async def run(self, *lines):
        return await asyncio.gather(*map(self, lines))

    async def contents(self):
        found = {}
        for database in reversed(range(16)):
            await self("SELECT", database)
            for name in await self("KEYS *"):
                found[database, name] = await self._value(name), await self("TTL", name) > 0
        return found

    async def everything(self):
        """The contents with exact expiry times, and the libraries."""
        contents, times = await self.contents(), {}
        for database, name in contents:
            _, times[database, name] = await asyncio.gather(self("SELECT", database), self("PEXPIRETIME", name))
        await self("SELECT 0")
        libraries = {each[b"library_name"]: each[b"library_code"] for each in await self("FUNCTION LIST WITHCODE")}
        return contents, times, libraries

    async def _value(self, name):
        type_ = await self("TYPE", name)
        if type_ == b"set":
            return set(await self("SMEMBERS", name))
        if type_ != b"stream":
            verb, *options = READS[type_]
            return await self(verb, name, *options)
        stream = await self("XINFO STREAM", name)
        groups = {each[b"name"]: await self._group(name, each) for each in await self("XINFO GROUPS", name)}
        return [stream.get(field) for field in OF_STREAMS], await self("XRANGE", name, "-", "+"), groups

    async def _group(self, name, group):
        consumers = {each[b"name"] for each in await self("XINFO CONSUMERS", name, group[b"name"])}
        rows = await self("XPENDING", name, group[b"name"], "-", "+", 10_000)
        pending = [(id_, consumer, round(idle_ms / 3_600_000), count) for id_, consumer, idle_ms, count in rows]
        return [group.get(field) for field in OF_GROUPS], consumers, pending


async def copy(source, target, **options):
    return await Copier(Plan(parse_url(source.url), parse_url(target.url), **options)).run()


async def undo(path, target, is_dry=False):
    with path.open("rb") as file:
        return await Undoer(UndoReader(path, file), parse_url(target.url), is_dry, is_known=True).run()


def named(findings):
    return {reason: sorted(finding.items) for reason, finding in findings.items()}


def after(monkeypatch, verb, action, number=1):
    """Awaits `action(server)` once, when the copy's `number`th pipeline with this command has been answered."""
    ask_once, seen = Server.ask_once, []

    async def asking(server, commands):
        replies = await ask_once(server, commands)
        if any(command[0] == verb for command in commands):
            seen.append(commands)
            if len(seen) == number:
                await action(server)
        return replies

    monkeypatch.setattr(Server, "ask_once", asking)
    return seen


def rewrite(monkeypatch, change):
    """Gives the copy `change(server, command, reply)` for each reply, as another kind of server would answer."""
    ask_once = Server.ask_once

    async def asking(server, commands):
        replies = await ask_once(server, commands)
        return [change(server, command, reply) for command, reply in zip(commands, replies, strict=True)]

    monkeypatch.setattr(Server, "ask_once", asking)


async def stock(side):
    """Writes something of every kind."""
    many = range(1200)
    for name in (b"", b"\xff\x00\x1b[2J\n", b"a}b", b"{}x{y}", b"{tag}1"):
        await side("RPUSH", name, name, b"", name)
    await side("SET empty", b"")
    await side("SET long", bytes(range(256)) * 5000, "EX", 5000)
    await side("RPUSH many:list", *many)
    await side("SADD many:set", *many)
    await side("HSET many:hash", *many, *range(2000, 3200))
    await side("ZADD many:zset", *(word for each in many for word in (each // 3 / 7, each)))
    await side.run(
        "SET session x EX 5000", "PFADD visitors a b c", "SETBIT bits 70000 1", "HSET h a 1", "EXPIRE h 5000"
    )
    await side.run("ZADD z -inf a inf b 0.1 c 1.7976931348623157e308 d 1798861398.1234567 e", "SADD s 1 a")
    await side.run("XGROUP CREATE unused g $ MKSTREAM", "XADD emptied MAXLEN 0 7-7 a 1", "EXPIRE emptied 5000")
    for name in ("trimmed", "holed"):
        await side.run(*(f"XADD {name} {each}-1 a {each} a again" for each in range(1, 31)))
        await side.run(f"XGROUP CREATE {name} g 0", f"XGROUP CREATE {name} late $")
        await side.run(f"XREADGROUP GROUP g idle STREAMS {name} 0", f"XREADGROUP GROUP g ann COUNT 25 STREAMS {name} >")
        await side.run(f"XACK {name} g 9-1", f"XCLAIM {name} g bob 0 2-1 20-1 IDLE 7200000 RETRYCOUNT 7")
    await side.run("XTRIM trimmed MAXLEN 27", "XDEL holed 1-1 20-1 30-1", "SELECT 15", "SET session y", "SELECT 0")
