"""`riverbus console`: an operator's page for a node that has no operator's token."""

from __future__ import annotations

import re
import signal
from pathlib import Path

import httpx2
import pytest

from tests.kit.processes import node, read_line, riverbus, started, stop

pytestmark = pytest.mark.full


def test_the_console_has_all_rights_for_who_has_its_address_and_nobody_else(tmp_path: Path) -> None:
    with node(tmp_path / "data") as (_, admin), started("console", "--data", str(tmp_path / "data")) as process:
        found = re.fullmatch(r"(http://127\.0\.0\.1:\d+)/#token=(\w+)", read_line(process).decode())
        assert found is not None
        said = {"channel": "news", "text": "hello"}
        assert httpx2.post(f"http://{admin}/api/publish", json=said).status_code == 403
        with httpx2.Client(base_url=found[1]) as page:
            assert page.get("/").text.startswith("<!doctype html>")
            assert page.get("/api/rights").json()["may_read"] is False
            assert page.get("/api/status").status_code == page.post("/api/publish", json=said).status_code == 401
            page.headers["authorization"] = f"Bearer {found[2]}"
            assert page.get("/api/rights").json()["may_operate"] is True
            id_ = page.post("/api/publish", json=said).json()["id"]
            [message] = page.get("/api/history", params={"channel": "news"}).json()["messages"]
            assert (message["id"], message["text"]) == (id_, "hello")
            assert page.post("/api/publish", json={}).status_code == 400
        assert stop(process, signal.SIGINT) == 0
    assert b"no node runs with this data directory" in riverbus("console", "--data", str(tmp_path), code=1).stderr
    assert b"--token-file" in riverbus("console", "--admin", admin, code=2).stderr
