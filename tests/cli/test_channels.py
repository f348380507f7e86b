"""`riverbus channels` and `riverbus erase` against a real node, whose disk is searched."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.kit.processes import node, riverbus

pytestmark = pytest.mark.full


def on_disk(data: Path, text: bytes) -> list[Path]:
    return [path for path in data.rglob("*") if path.is_file() and text in path.read_bytes()]


def test_a_password_that_was_published_by_mistake_can_be_erased(tmp_path: Path) -> None:
    secret = b"correct-horse-battery-staple"
    with node(tmp_path) as (url, _):
        riverbus("pub", "chat", "--url", url, stdin=b"before\n%b\nafter\n" % secret)
        riverbus("pub", "other", "hello", "--url", url)
        found = [json.loads(line) for line in riverbus("log", "chat", "--url", url, "--json").stdout.splitlines()]
        assert on_disk(tmp_path, secret)
        said = riverbus("erase", "chat", found[1]["id"], "--url", url).stdout.decode().splitlines()
        assert said == ["1 message erased: nobody gets it any more", "they are on no node's disk any more"]
        assert on_disk(tmp_path, secret) == []
        assert riverbus("log", "chat", "--url", url).stdout == b"before\nafter\n"
        rows = riverbus("channels", "--url", url, "--sort", "messages").stdout.splitlines()
        assert [row.split(b"\t")[:3] for row in rows] == [[b"chat", b"2", b"11"], [b"other", b"1", b"5"]]
        (row,) = riverbus("channels", "ch*", "--url", url, "--json").stdout.splitlines()
        assert json.loads(row)["messages"] == 2
        riverbus("erase", "chat", "--url", url, code=2)
        assert b"2 messages" in riverbus("erase", "chat", "--all", "--url", url).stdout
        assert riverbus("log", "chat", "--url", url).stdout == b""
