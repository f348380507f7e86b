"""Real nodes, and when they open the browsers' port."""

from __future__ import annotations

import httpx2
import pytest

from tests.kit.greeting import greeting
from tests.kit.ports import free_ports
from tests.kit.processes import free_listeners, riverbus, serve_arguments, serving

pytestmark = pytest.mark.full

APP = '[[app]]\nid = "app-id"\nkey = "own"\nsecret = "a secret that is long enough"'


def test_a_network_port_serves_no_app_until_one_is_configured(tmp_path) -> None:
    (port,), config, data = free_ports(1), tmp_path / "riverbus.toml", tmp_path / "data"
    config.write_text("")
    with serving(data, "--config", str(config), "--http", f"0.0.0.0:{port}") as (_, admin, _):
        for text in ("", APP):
            assert "4001" in greeting(f"ws://127.0.0.1:{port}/app/app-key", timeout_s=10)
            assert httpx2.post(f"http://127.0.0.1:{port}/pusher/auth").status_code == 404
            assert httpx2.get(f"http://127.0.0.1:{port}/ready").status_code == 200
            config.write_text(text)
            riverbus("config", "reload", "--data", str(data))
        assert "connection_established" in greeting(f"ws://127.0.0.1:{port}/app/own", timeout_s=10)
        assert 'riverbus_app_opened_total{app_id="app-id"} 1.0' in httpx2.get(f"http://{admin}/metrics").text


def test_a_taken_port_stops_only_a_node_with_an_app(tmp_path) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    (config := tmp_path / "riverbus.toml").write_text(APP)
    with serving(tmp_path / "1", "--http", address), serving(tmp_path / "2", "--http", address) as (_, admin, _):
        assert httpx2.get(f"http://{admin}/readyz").status_code == 200
        flags = serve_arguments(tmp_path / "3", free_listeners())
        assert address in riverbus("serve", *flags, "--http", address, "--config", str(config), code=1).stderr.decode()
