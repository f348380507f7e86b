"""The conformance suites, through workers. With TEST_WORKERS=2 all other tests of real processes use workers, too."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from riverbus.client.address import parse_url
from riverbus.conformance.pusher.promises import judged
from riverbus.conformance.pusher.questions import answers
from riverbus.conformance.pusher.site import site_of
from riverbus.conformance.redis.suite import check_redis
from tests.clients.conformance_page import RIVERBUS
from tests.clients.test_conformance import everything, explained, wrong
from tests.kit.cluster import running


@pytest.mark.full
async def test_workers_keep_all_promises_of_both_protocols(tmp_path: Path, is_long: bool) -> None:
    async with running(tmp_path, 3 if is_long else 1, shards=4 if is_long else 1, workers=2) as cluster:
        first = cluster.node(1)
        url = cluster.url if is_long else f"{cluster.url},127.0.0.1:{first.resp_port}"  # some checks want two hosts
        found, of_pusher = await asyncio.gather(
            asyncio.to_thread(wrong, check_redis(parse_url(url), True, everything)),
            answers(site_of(f"http://127.0.0.1:{first.http_port}")),
        )
        assert {name: verdict for name, (verdict, _) in found.items()} == explained(RIVERBUS), found
        assert wrong(judged(of_pusher)) == {}
        assert "a worker has ended" not in first.log_text()
