"""A browser and a backend for tests behind a proxy. Both go on after an outage."""

from __future__ import annotations

import hashlib
import hmac
import json
import time
from contextlib import asynccontextmanager, suppress

import httpx2

from tests.browser.chromium import chromium
from tests.kit.proxies import ROOT
from tests.kit.waiting import pace

MODULES = ROOT / ".venv-clients/node/node_modules"
PUSHER_JS = MODULES / "pusher-js/dist/web/pusher.js"
STREAMS_JS = MODULES / "@durable-streams/client/dist/index.js"
SECRET = "the-secret-of-this-app-and-of-this-test-only"
AS_BACKEND = {"authorization": f"Bearer {SECRET}", "content-type": "application/json"}
READERS = 6  # of each proxy, in proxy_clients.js
PATIENCE_S = 60
PAUSE_S = 0.2
ATTEMPTS = int(3 * PATIENCE_S / PAUSE_S)  # writers outlast the outage and the restart


@asynccontextmanager
async def tab_with_clients(profile, node):
    """A tab with the clients' libraries. Its origin is not that of any proxy."""
    async with (
        chromium(profile) as browser,
        browser.tab(f"http://127.0.0.1:{node.http_port}/up") as tab,
    ):
        await tab.do("Security.setIgnoreCertificateErrors", ignore=True)
        await tab.until("location.pathname === '/up' && document.readyState === 'complete'")
        await tab.run(PUSHER_JS.read_text() + "\n;null")
        blob = f"new Blob([{json.dumps(STREAMS_JS.read_text())}], {{ type: 'text/javascript' }})"
        await tab.run(f"import(URL.createObjectURL({blob})).then((module) => {{ window.durable = module }})")
        await tab.run("import('/resume.js').then((module) => { window.resume = module })")
        await tab.run((ROOT / "tests/deploy/proxy_clients.js").read_text())
        yield tab


async def request(backend, method, url, **options):
    """Repeats a request until a node has decided on it."""
    for _ in range(ATTEMPTS):
        with suppress(httpx2.TransportError):
            response = await backend.request(method, url, **options)
            if response.status_code not in (502, 503, 504):
                return response
        await pace(PAUSE_S)
    raise AssertionError(f"no node answers {method} {url}")


async def trigger(backend, proxy, channel, number, size=0, app_id="1", key="key"):
    """Sends an event by the signed API, in a body of at least this size."""
    event = {"name": "number", "channel": channel, "data": str(number), "idempotency_key": f"{channel}-{number}"}
    body = json.dumps(event).encode().rjust(size)
    digest = hashlib.md5(body).hexdigest()
    query = f"auth_key={key}&auth_timestamp={int(time.time())}&auth_version=1.0&body_md5={digest}"
    signature = hmac.new(SECRET.encode(), f"POST\n/apps/{app_id}/events\n{query}".encode(), "sha256").hexdigest()
    url = f"{proxy.url}/apps/{app_id}/events?{query}&auth_signature={signature}"
    response = await request(backend, "POST", url, content=body, headers={"content-type": "application/json"})
    assert response.status_code == 200, response.text
    assert response.json() == {}
