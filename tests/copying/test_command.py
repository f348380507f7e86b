"""What `riverbus copy` prints, and its exit codes."""

import asyncio
import json
import re
from pathlib import Path

import pytest

from riverbus.cli import copy as command
from tests.cli.test_options import run
from tests.copying.sides import stock
from tests.kit.ports import free_ports
from tests.runtime.certificates import Authority

needs_redis = pytest.mark.needs("redis-server")
REFERENCE = Path(__file__).parents[2] / "docs/reference/copy.md"


async def copy(*words, **more):
    said = await asyncio.to_thread(run, "copy", *words, **more)
    assert "s3cr3t" not in said
    return said


@pytest.mark.parametrize(
    ("rest", "options", "words"),
    [
        ("/0", "", "use --database 0"),
        ("", "--database x", "must be a number"),
        ("", "--database 1:3 --database 3", "repeats one"),
        ("", "", "is unreachable"),
    ],
)
async def test_wrong_arguments_are_named(rest, options, words):
    url = f"redis://:s3cr3t@127.0.0.1:{free_ports(1)[0]}"
    assert words in await copy(url, url + rest, *options.split(), code=2 if rest or options else 1)


@needs_redis
async def test_the_reports_say_what_to_do(old, new, monkeypatch):
    await old("SET", b"\xff\x1b[2J\n", 1)
    said = await copy(old.url, new.url, "--dry-run")
    assert all(words in said for words in ("1 to copy", "the data fits", "must pause"))
    await old.run("GEOADD shops 1 1 a", "SAVE")
    assert "the target lacks: GEOADD\n" in await copy(old.url, new.url, "--dry-run", code=1)
    await new("SET", b"\xff\x1b[2J\n", 2)
    assert r'db0 "\xff\x1b[2J\n" has another value at the target (--replace' in await copy(old.url, new.url, code=1)
    report = json.loads((await copy(old.url, new.url, "--replace", "--json")).splitlines()[-1])
    assert (report["is_equal"], report["replaced"]) == (True, 1)
    monkeypatch.setattr(command, "PROGRESS_S", 0)
    assert "copying: 0 of 2 keys" in await copy(old.url, new.url)


@needs_redis
async def test_tls_and_the_permissions_of_the_reference(start_redis, tmp_path):
    authority = Authority(tmp_path / "tls")
    certificate, key = authority.issue("redis")
    tls = f"--tls-cert-file {certificate} --tls-key-file {key} --tls-auth-clients no"
    sides, urls = {}, {}
    for title, rules in re.findall(r"(?m)^\| (source|target) \| `(.*)`", REFERENCE.read_text()):
        [port] = free_ports(1)
        sides[title] = await start_redis("--tls-port", str(port), *tls.split())
        await sides[title]("ACL SETUSER mover on >s3cr3t " + rules.replace("\\", ""))
        urls[f"COPY_{title.upper()}_URL"] = f"rediss://mover:s3cr3t@127.0.0.1:{port}?ssl_ca_certs={authority.ca}"
    await stock(sides["source"])
    assert "refuse" not in await copy("--dry-run", env=urls)
    assert "Both sides are equal" in await copy(env=urls)
    await sides["target"]("SET newer 1")
    assert "1 deleted" in await copy("--delete", "--undo-file", tmp_path / "undo", env=urls)
    assert b"s3cr3t" not in (tmp_path / "undo").read_bytes()
    assert "1 restored" in await copy("--undo", tmp_path / "undo", "--password", "s3cr3t")  # by TLS, as `mover`
    await sides["source"]("ACL SETUSER mover off")
    assert "the password came from COPY_SOURCE_URL" in await copy(env=urls, code=1)
