"""A real node's budget follows its memory, and a start needs no more than the data."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import redis

from riverbus.limits import MIB
from riverbus.runtime.config.machine import memory_bytes
from tests.kit.processes import serving, stop

pytestmark = pytest.mark.full


def test_a_start_does_not_load_the_whole_log_at_once(tmp_path):
    with serving(tmp_path / "data") as (url, _, _), redis.Redis.from_url(url) as client:
        for _ in range(200):
            client.publish("flood", bytes(MIB))
    with serving(tmp_path / "data") as (url, _, process), redis.Redis.from_url(url) as client:
        assert client.xlen("flood") == 16
        [peak_kib] = re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text())
        assert int(peak_kib) * 1024 < 200 * MIB


def test_the_budget_is_what_the_other_settings_leave(tmp_path):
    config = tmp_path / "riverbus.toml"
    config.write_text(f"[limits]\nclient_memory = {memory_bytes()}\n")
    with serving(tmp_path / "data", "--config", str(config)) as (url, _, process), redis.Redis.from_url(url) as client:
        expected = {"maxmemory": str(min(memory_bytes() // 16, 4096 * MIB))}
        for _ in range(100):
            if client.config_get("maxmemory") != expected:
                client.xread({"idle": "$"}, block=100)
        assert client.config_get("maxmemory") == expected
        assert stop(process) == 0
