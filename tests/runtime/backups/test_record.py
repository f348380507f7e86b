"""The result of `riverbus backup run` shows in doctor, the status and the metrics."""

import time
from contextlib import asynccontextmanager

import httpx2

from riverbus.runtime.config.config import load
from riverbus.runtime.node import Node
from tests.kit.deadlines import deadline
from tests.kit.processes import free_listeners


@asynccontextmanager
async def operating(data):
    flags = {name: {"listen": f"127.0.0.1:{port}"} for name, port in (free_listeners() | {"http": 0}).items()}
    node = Node(load(flags=flags | {"node": {"data": data}}, environ={"RIVERBUS_ADMIN_OPERATOR_TOKEN": "token"}))
    url, headers = f"http://{node.config.admin.listen}", {"authorization": "Bearer token"}
    try:
        await node.start()
        async with httpx2.AsyncClient(base_url=url, headers=headers, timeout=deadline(20)) as admin:
            yield admin
    finally:
        await node.close()


async def test_a_failure_shows_until_a_good_backup_whose_age_outlasts_a_restart(tmp_path):
    begun_at = int(time.time()) - 3600
    async with operating(tmp_path) as admin:
        for bad in ({}, {"failure": 1}, {"begun_ms": -1}, {"begun_ms": begun_at * 2000}):
            assert (await admin.post("/backup/result", json=bad)).status_code == 400
        await admin.post("/backup/result", json={"failure": "no bucket {shop}"})
        assert "a backup failed on node 1: no bucket {shop}" in (await admin.get("/api/doctor")).text
        assert 'riverbus_backup_failure_timestamp_seconds{reason="command"}' in (await admin.get("/metrics")).text
        for path in ("/status", "/api/status", "/api/machine"):
            assert "shop" in (await admin.get(path)).text
            assert "shop" not in (await admin.get(path, headers={"authorization": ""})).text
        await admin.post("/backup/result", json={"begun_ms": begun_at * 1000})
        assert "backup_failed" not in (await admin.get("/api/doctor")).text
    async with operating(tmp_path) as admin:
        assert (await admin.get("/status")).json()["backup"]["good_at"] == begun_at
        assert (await admin.get("/api/doctor")).json()["backup_age_s"] >= 3600


async def test_only_operators_see_a_runs_destination_and_warnings(tmp_path):
    inventory = {"destination": "s3://shop", "count": 3, "unencrypted": 1, "warnings": ["shop keeps versions"]}
    async with operating(tmp_path) as admin:
        assert (await admin.post("/backup/result", json={"inventory": {"count": "3"}})).status_code == 400
        await admin.post("/backup/result", json={"begun_ms": 1000})
        assert "encryption have not been checked" in (await admin.get("/api/doctor")).text
        await admin.post("/backup/result", json={"inventory": inventory})
        said = (await admin.get("/api/doctor")).text
        assert "the bucket s3://shop has 3 backups of this cluster, 1 of them not encrypted" in said
        assert "no responding node takes scheduled backups" in said
        assert "shop keeps versions" in said
        for path in ("/status", "/api/status", "/api/machine", "/metrics"):
            assert "shop" not in (await admin.get(path, headers={"authorization": ""})).text
