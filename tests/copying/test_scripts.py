"""Ordinary scripts run with few permissions. A copy refuses only what it is told to, and to empty its target."""

import asyncio
import json

import pytest

from riverbus.copying.server import Stopped
from tests.copying.sides import Side, after, copy
from tests.copying.test_command import copy as command

pytestmark = pytest.mark.needs("redis-server")
FINAL = ("--replace", "--delete")
JOBS = [f"job:{number}" for number in range(100)]
RULES = {
    "source": "~* +@read +@connection +info +function|list",
    "target": "~* +@read +@connection +info +function +@write +@transaction +time",
}
MANY_USERS = "MSET " + " ".join(f"user:{number} x" for number in range(500))

# Each has the options of an earlier copy, and the writes at the source and at the target before the final copy.
SCRIPTS = {
    "a full rehearsal and one test login": (FINAL, ["LPOP queue"], ["SET session:test x"]),
    "a plain rehearsal and one test login": ((), ["LPOP queue"], ["SET session:test x"]),
    "resetting test data": (FINAL, [], ["DEL job:1", "LPOP queue", "SET made:by:test x"]),
    "refreshing staging": (FINAL, ["SET order 1"], [MANY_USERS]),
    "a source that has drained": ((), [f"DEL queue {' '.join(JOBS)}", "SET heartbeat 1"], ["SET session x"]),
    "a source that was flushed and filled again": (FINAL, ["FLUSHALL", "SET fixture 1"], []),
    "a database that only the target uses": ((), [], ["SELECT 2", MANY_USERS]),
    "a stream that only the target has": ((), [], ["XADD log * a 1"]),
}


async def add_jobs(side):
    await side.run(*(f"HSET {job} state waiting" for job in JOBS))
    await side("RPUSH queue", *JOBS)


async def as_mover(side, role):
    await side(f"ACL SETUSER mover on >word {RULES[role]}")
    return side.url.replace("//", "//mover:word@")


@pytest.mark.parametrize("is_way_back", [False, True], ids=["to Riverbus", "to Redis"])
@pytest.mark.parametrize("script", SCRIPTS)
async def test_a_script_runs_and_is_undone_with_few_permissions(old, new, tmp_path, script, is_way_back):
    source, target = (new, old) if is_way_back else (old, new)
    urls = await as_mover(source, "source"), await as_mover(target, "target")
    first, at_source, at_target = SCRIPTS[script]
    await add_jobs(source)
    await command(*urls, *first)
    await asyncio.gather(source.run(*at_source), target.run(*at_target))
    before = await target.everything()
    said = await command(*urls, *FINAL, "--undo-file", tmp_path / "undo")
    assert "Both sides are equal: " in said
    assert "WATCH" not in said
    assert await target.contents() == await source.contents()
    await command("--undo", tmp_path / "undo", urls[1])
    assert await target.everything() == before


async def test_a_plain_copy_adds_deleted_keys_again_while_a_worker_waits(old, new):
    await add_jobs(old)
    await command(old.url, new.url, *FINAL)
    await new("DEL job:1")
    async with Side(new.url) as worker:
        worker("BRPOP other 0")
        assert "1 copied" in await command(old.url, new.url)
        await new("SET session x")
        assert "1 deleted" in await command(old.url, new.url, *FINAL, "--force")


async def test_nothing_is_left_in_a_script_cache(old, start_redis):
    other = await start_redis()
    await add_jobs(old)
    await command(old.url, other.url, *FINAL)
    for side in (old, other):
        assert b"number_of_cached_scripts:0\r" in await side("INFO memory")


async def test_only_deleting_from_a_completely_empty_source_needs_force(old, new, undo_directory):
    assert "Both sides are equal" in await command(new.url, old.url, *FINAL)  # nothing would be lost
    await add_jobs(old)
    said = await command(new.url, old.url, *FINAL, code=1)
    assert all(
        words in said
        for words in ("101 of the target's keys would be deleted", "is empty", "Nothing was changed", "--force")
    )
    assert "would refuse to run" in await command(new.url, old.url, "--delete-all", "--dry-run", code=1)
    assert (await old("DBSIZE"), undo_directory.exists()) == (101, False)
    assert "101 deleted" in await command(new.url, old.url, "--delete", "--force")
    await asyncio.gather(add_jobs(old), new.run("SELECT 5", "SET a 1"))
    assert "101 deleted" in await command(new.url, old.url, "--delete", "--database", "0")


async def test_max_delete_counts_deleted_and_overwritten_keys_before_any_change(old, new, undo_directory):
    await old.run("MSET added 1 value 1 expiry 1 same 1", "SELECT 2", "RPUSH list 1")
    await new.run("MSET extra 1 value 2 same 1", "SET expiry 1 EX 5000", "SELECT 2", "RPUSH list 2")
    before = await new.everything()
    for options in (["3"], ["0", "--force"], ["3", "--dry-run"]):
        said = await command(old.url, new.url, *FINAL, "--json", "--max-delete", *options, code=1)
        [refusal] = json.loads(said)["refusals"]
        assert "1 would be deleted and 3 replaced" in refusal
    assert (await new.everything(), undo_directory.exists()) == (before, False)
    assert "--max-delete" in await command(old.url, new.url, "--max-delete", "-1", code=2)
    assert "1 copied" in await command(old.url, new.url, "--max-delete", "0", code=1)  # the others still differ
    assert "3 replaced, 1 deleted" in await command(old.url, new.url, *FINAL, "--max-delete", "4")


async def test_max_delete_holds_if_the_target_changes_after_the_check(old, new, monkeypatch):
    await asyncio.gather(old("SET a 1"), new("SET b 1"))
    after(monkeypatch, b"SCAN", lambda _: new("MSET c 1 d 1"))
    with pytest.raises(Stopped, match="--max-delete allows 1 "):
        await copy(old, new, deletes=True, max_delete=1)
    assert await new("EXISTS b c d") == 3


async def test_only_max_delete_costs_another_scan(old, new, monkeypatch):
    await add_jobs(old)
    await copy(old, new)
    scans, counts = after(monkeypatch, b"SCAN", None, 0), []
    for options in ({"is_forced": True}, {}, {"max_delete": 0}):
        assert (await copy(old, new, replaces=True, deletes=True, **options)).is_ok
        counts.append(len(scans))
        scans.clear()
    assert counts[0] == counts[1] < counts[2]
