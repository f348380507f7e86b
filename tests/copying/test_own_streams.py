"""--delete keeps the streams that belong to Riverbus' own features."""

import pytest

from riverbus.client.values import Refused
from riverbus.copying.changes import LOST_STATE
from riverbus.copying.report import OWN
from tests.copying.sides import Side, copy, named, rewrite
from tests.copying.test_command import copy as command
from tests.kit.cluster import running

pytestmark = pytest.mark.needs("redis-server")
LAST = {"replaces": True, "deletes": True}


async def test_what_only_riverbus_has_is_kept_and_named(old, new):
    await old.run("SET a 1", "SET news 1", "XADD done 1-1 a 1", "EXPIRE done 5000")
    await new.run("BUS.TAKE answer writer lease", "PERSIST answer", "XADD closed * data 1", "BUS.CLOSE closed")
    await new.run("XADD chat/turns * data 1", "EXPIRE chat/turns 5000", "PUBLISH news hello")
    await new("BUS.OUTBOX PUBLISH shop 1 token RESET 0 0 1 orders hello")
    await copy(old, new)
    await old("DEL done news")
    for is_dry in (True, False):
        report = await copy(old, new, is_dry=is_dry, **LAST)
        assert (report.is_ok, report.deleted) == (True, 2)
        assert named(report.tolerated) == {OWN: ["db0 answer", "db0 chat/turns", "db0 closed"]}
    assert "equal, except for 3 kept streams" in await command(old.url, new.url, "--delete")
    assert "3 deleted" in await command(old.url, new.url, "--delete-all")
    assert await new.run("BUS.LEN news", "BUS.LEN orders") == [1, 1]
    assert len(await new("BUS.OUTBOX LIST")) == 1


async def test_streams_of_apps_are_kept_and_all_where_the_target_does_not_say(old, tmp_path, monkeypatch):
    config = f'[[app]]\nid = "7"\nkey = "shop"\nsecret = "{"s" * 32}"\nstream_prefix = "runs/"'
    async with running(tmp_path, count=1, config=config) as cluster, Side(cluster.url) as new:
        await old("SET a 1")
        await new.run("XADD runs/1 * data 1", "XADD plain * data 1")
        assert named((await copy(old, new, is_dry=True, **LAST)).tolerated) == {OWN: ["db0 runs/1"]}
        emptied = await copy(old, new, pattern=b"runs/*", deletes_own=True, **LAST)
        assert named(emptied.not_undoable) == {LOST_STATE: ["db0 runs/1"]}
        await new("XADD runs/1 * data 1")
        rewrite(monkeypatch, lambda _, words, reply: Refused("ERR", "arity") if words[0] == b"BUS.APP" else reply)
        assert named((await copy(old, new, **LAST)).tolerated) == {OWN: ["db0 plain", "db0 runs/1"]}
