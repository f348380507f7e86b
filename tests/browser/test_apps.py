"""Apps in the console, in a real browser: one is added, and Laravel Echo is debugged against three nodes and an edge.

TEST_PICTURES=DIRECTORY keeps a picture of each view. docs/images has `app-log-light` and `app-setup-light`.
"""

from __future__ import annotations

import asyncio
import hmac
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from urllib.parse import parse_qsl

import httpx2
import pytest
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import Route

from riverbus.runtime.asgi import asgi_server
from riverbus.runtime.config.units import Address
from tests.browser.accessibility import AXE
from tests.browser.chromium import CHROMIUM, Chromium, Tab, chromium
from tests.browser.test_chat import PUSHER_JS
from tests.browser.test_console import HOSTILE, click, console_of, look, shows
from tests.browser.test_tokens import ECHO_JS
from tests.kit.cluster import KEEP_EVERYTHING, Node
from tests.kit.deadlines import deadline
from tests.kit.edges import with_edges
from tests.kit.processes import dev, read_line, started
from tests.kit.waiting import until

pytestmark = pytest.mark.needs(CHROMIUM, AXE)

TOKEN = "token-for-operators"
CONFIGURED_SECRET = "the secret of the configured app"
CONFIG = f"""{KEEP_EVERYTHING}
[admin]
operator_token = "{TOKEN}"
[[app]]
id = "1"
name = "Intranet"
key = "intranet"
secret = "{CONFIGURED_SECRET}"
"""
ORDER = '{"order":{"id":12345678901234567890,"status":"shipped","items":["tea","cups"]}}'
RECORDING = f"{shows('Live', '.tools')} && !{shows('No information from')}"  # at every process
# A function of the key, the port and the auth endpoint. `join` connects anew, as a reload of the page does.
OPEN_ECHO = """((key, wsPort, authEndpoint) => {
  const address = { wsHost: '127.0.0.1', wsPort, forceTLS: false, enabledTransports: ['ws'] }
  Object.assign(window, { heard: [], errors: [], here: [] })
  window.join = () => {
    window.echo?.disconnect()
    window.echo = new (Echo.default ?? Echo)({ broadcaster: 'reverb', key, authEndpoint, ...address })
    echo.join('orders').here((members) => here.push(...members)).error((error) => errors.push(error.status))
      .listen('OrderShipped', (data) => heard.push(data))
  }
})"""
# `asked` has the address of each request of the console, and `answered` the text of each answer.
RECORD_REQUESTS = """{
  const plain = fetch
  Object.assign(window, { asked: [], answered: [] })
  window.fetch = async (path, options) => {
    asked.push(path)
    const answer = await plain(path, options)
    const text = await answer.text()
    answered.push(text)
    return new Response(text, { status: answer.status })
  }
}"""
# The list has 1,000 apps. Each answer of the log has 150 more events, and says that something is missing.
CROWDED = """{
  const plain = fetch
  const changes = {
    'api/apps?': ({ apps: [app] }) =>
      ({ apps: Array.from({ length: 1000 }, (_, at) => ({ ...app, id: `${at}`, name: `Team ${at}.` })) }),
    '/log?': ({ records }) => ({
      records: [...records, ...Array(150).fill({ at_ms: Date.now(), kind: 'event', text: 'a flood', details: {} })],
      left_out: 7, lapsed: ['2'], silent: { '3/worker-1': 'no answer in time' },
    }),
  }
  window.fetch = async (path, options) => {
    const [answer, key] = [await plain(path, options), Object.keys(changes).find((each) => path.includes(each))]
    return key ? answer.json().then((said) => Response.json({ ...said, ...changes[key](said) })) : answer
  }
}"""


class Backend:
    """Signs as Laravel's auth endpoint does, and takes webhooks, all but the first."""

    def __init__(self) -> None:
        self.url = self.key = self.secret = ""
        self.user: dict[str, object] = {"user_id": "7", "user_info": {"name": "Ann"}}
        self.signatures: list[str] = []
        self.hooks = 0

    async def authorize(self, request: Request) -> Response:
        asked, member = dict(parse_qsl((await request.body()).decode())), json.dumps(self.user)
        text = f"{asked['socket_id']}:{asked['channel_name']}:{member}"
        self.signatures.append(hmac.new(self.secret.encode(), text.encode(), "sha256").hexdigest())
        answer = {"auth": f"{self.key}:{self.signatures[-1]}", "channel_data": member}
        return JSONResponse(answer, headers={"access-control-allow-origin": "*"})

    async def take_hook(self, _: Request) -> Response:
        self.hooks += 1
        return PlainTextResponse("CSRF token mismatch.", 419) if self.hooks == 1 else PlainTextResponse("ok")


@asynccontextmanager
async def serving_backend() -> AsyncIterator[Backend]:
    backend = Backend()
    routes = [Route("/auth", backend.authorize, methods=["POST"]), Route("/hooks", backend.take_hook, methods=["POST"])]
    server = asgi_server(Starlette(routes=routes))
    backend.url = f"http://{await server.start(Address('127.0.0.1', 0))}"
    try:
        yield backend
    finally:
        await server.close()


async def fill(tab: Tab, selector: str, text: str) -> None:
    """Types into a field, in place of what it has."""
    field = f"document.querySelector({f'main {selector}'!r})"
    await tab.until(f"Boolean({field})")
    await tab.run(f"{field}.focus(); {field}.select()")
    await tab.do("Input.insertText", text=text)


async def enter(tab: Tab) -> None:
    await tab.do("Input.dispatchKeyEvent", type="keyDown", key="Enter", windowsVirtualKeyCode=13, text="\r")


async def follow(tab: Tab, text: str, where: str = "main") -> None:
    """Clicks a link or a button once it is there."""
    places = f"[...document.querySelectorAll({f'{where} :is(a, button)'!r})]"
    await tab.until(f"{places}.some((each) => each.innerText.includes({text!r})) && !{click(text, where)}")


def record(kind: str, text: str) -> str:
    """The newest row of the log that has these classes and words."""
    return f"[...document.querySelectorAll('.record.{kind}')].find((each) => each.innerText.includes({text!r}))"


async def logs(tab: Tab, kind: str, text: str) -> None:
    await tab.until(f"Boolean({record(kind, text)})")


async def unfold(tab: Tab, kind: str, text: str) -> None:
    await logs(tab, kind, text)
    await tab.run(f"{record(kind, text)}.querySelector('summary').focus()")
    await enter(tab)
    await tab.until(f"Boolean({record(kind, text)}.querySelector('.opened'))")


async def read_env(tab: Tab) -> dict[str, str]:
    await tab.until(shows("Copy the secret now."))
    text = await tab.run("document.querySelector('.setup pre').innerText")
    return dict(line.removeprefix("REVERB_").split("=") for line in text.splitlines() if line)


async def add_app(tab: Tab, name: str) -> dict[str, str]:
    """Returns the .env that the console shows."""
    await follow(tab, "Apps", "nav")
    await follow(tab, "Add an app")
    await fill(tab, "[name=name]", name)
    await look(tab, "app-add")
    await enter(tab)
    return await read_env(tab)


async def copied(tab: Tab, what: str) -> str:
    """What a button copies on a page that has no `navigator.clipboard`, as one over plain HTTP."""
    await tab.run("Object.defineProperty(navigator, 'clipboard', { value: undefined }); 0")
    await tab.run("addEventListener('copy', (event) => { window.taken = event.clipboardData.getData('text') })")
    await tab.run(f"document.querySelector('[aria-label=\"Copy: {what}\"]').focus()")
    await enter(tab)
    await tab.until(shows("Copied.", "#news"))
    return str(await tab.run("taken"))


async def add_webhook(tab: Tab, backend: Backend) -> None:
    await follow(tab, "Settings", ".parts")
    await follow(tab, "Add a webhook")
    await tab.do("Input.insertText", text=f"{backend.url}/hooks")
    await fill(tab, "[name='webhooks.0.events']", "member_*, client_event")
    await fill(tab, "[name=members]", "many")
    await enter(tab)
    await tab.until(shows("members: ", ".unsaved"))
    assert await tab.run("[...document.querySelectorAll('[aria-invalid=true]')].map((it) => it.name)") == ["members"]
    await look(tab, "app-settings-refused")
    await fill(tab, "[name=members]", "50")
    await enter(tab)
    await tab.until(f"{shows('saved', '#news')} && !document.querySelector('.unsaved')")
    assert await tab.run("document.querySelector('[name=members]').value") == "50"
    await tab.run("scrollTo(0, 0)")
    await look(tab, "app-settings")


@asynccontextmanager
async def echo_page(browser: Chromium, edge: Node, backend: Backend, console: Tab) -> AsyncIterator[Tab]:
    async with browser.tab(f"http://127.0.0.1:{edge.http_port}/up") as tab:
        await tab.until("location.pathname === '/up' && document.readyState === 'complete'")
        for script in (PUSHER_JS, ECHO_JS):
            await tab.run(await asyncio.to_thread(script.read_text) + "\n;0")
        await console.do("Page.bringToFront")
        await tab.run(f"{OPEN_ECHO}({backend.key!r}, {edge.http_port}, '{backend.url}/auth')")
        yield tab
        assert tab.errors == []


async def sign_wrongly_and_then_rightly(tab: Tab, echo: Tab, backend: Backend, secret: str) -> str:
    """Returns the socket id that was refused."""
    backend.secret = "the secret of another app"
    await echo.run("join()")
    await echo.until("errors.join() === '401'")
    await logs(tab, "connection", "connected by websocket")
    await logs(tab, "refusal.failed", "is not the signature of")
    refused_id: str = await echo.run("echo.socketId()")
    backend.secret = secret
    await echo.run("join()")
    await echo.until("here[0]?.name === 'Ann'")
    await logs(tab, "subscription", "subscribed to presence-orders")
    await logs(tab, "member", '{"name":"Ann"}')
    await logs(tab, "webhook.failed", "CSRF token mismatch.")
    await logs(tab, "webhook:not(.failed)", "answered 200")
    return refused_id


async def send(tab: Tab, channel: str, name: str, data: str) -> None:
    if not await tab.run("Boolean(document.querySelector('.send'))"):
        await follow(tab, "Send an event")
    for field, text in (("channel", channel), ("name", name), ("data", data)):
        await fill(tab, f".send [name={field}]", text)
    await follow(tab, "Send", ".send")
    await tab.until("Boolean(document.querySelector('.send [aria-disabled=false]'))")  # it is answered


async def send_an_event(tab: Tab, echo: Tab) -> None:
    await send(tab, "presence-orders", "App\\Events\\OrderShipped", ORDER)
    await echo.until("heard[0]?.order.status === 'shipped'")
    await logs(tab, "event", ORDER)  # with the digits that a JavaScript number lacks
    await look(tab, "app-send")
    await follow(tab, "Send an event")
    await look(tab, "app-log")
    await unfold(tab, "event", "OrderShipped")
    assert await tab.run(shows('  "order": {\n    "id": 12345678901234567890,', ".opened .payload"))
    await look(tab, "app-event")
    await follow(tab, "message ", ".opened")
    await tab.until(f"{shows('shipped', '.payload')} && {shows('Timeline')}")
    assert await tab.run(shows('  "order": {\n    "id": 12345678901234567890,'))
    await look(tab, "app-message")
    await tab.run("history.back()")
    await logs(tab, "member", "member 7 joined")  # the log has outlived its view


async def find_the_member(tab: Tab, socket_id: str, refused_id: str) -> None:
    await follow(tab, "Channels", ".parts")
    await tab.until(shows("1 member", ".occupied"))
    await look(tab, "app-channels")
    await follow(tab, "presence-orders")
    await tab.until(f"{shows('Ann', '.members')} && {shows(socket_id, '.connections')}")
    await look(tab, "app-members")
    await follow(tab, "Ann", ".members")
    await tab.until(f"location.hash.includes('match=7') && {shows(socket_id, '.connections')}")
    await look(tab, "app-connections")
    await fill(tab, "#search", "nobody")
    await tab.until(shows("No client with this ID"))
    await fill(tab, "#search", socket_id)
    await follow(tab, "View log", ".connections")
    await tab.until(shows(f"Only socket {socket_id}"))
    await logs(tab, "subscription", socket_id)
    sockets = "[...new Set([...document.querySelectorAll('.record .socket')].map((it) => it.innerText))]"
    assert await tab.run(sockets) == [socket_id]
    await fill(tab, "#search", refused_id)
    await enter(tab)
    await tab.until(f"{sockets}.join() === '{refused_id}' && {shows('refusals 1', '.chips')}")
    await fill(tab, "#search", "7")
    await enter(tab)
    await tab.until(shows("Only user or member 7"))
    await logs(tab, "member", "member 7 joined")
    await follow(tab, "Show all")
    await tab.until("!document.querySelector('.only')")


async def see_hostile_text(tab: Tab, echo: Tab, backend: Backend) -> None:
    await follow(tab, "Pause")
    backend.user = {"user_id": HOSTILE[:50], "user_info": {HOSTILE: HOSTILE}}
    await send(tab, "presence-orders", HOSTILE, HOSTILE)
    await tab.until("/Paused, [1-9]/.test(document.querySelector('.tools').innerText)")
    assert not await tab.run(shows("<img", ".log"))
    await follow(tab, "Resume")
    await unfold(tab, "event", f"event {HOSTILE}")
    assert await tab.run(shows(HOSTILE, ".opened .payload"))
    await echo.run("join()")
    await unfold(tab, "member", f"member {HOSTILE[:50]} joined")
    await look(tab, "app-hostile")
    assert await tab.run("document.querySelectorAll('main :is(img, script)').length") == 0
    await follow(tab, "refusals", ".chips")
    kinds = await tab.run("[...document.querySelectorAll('.record .kind')].map((it) => it.innerText)")
    assert set(kinds) == {"refused"}


async def until_the_edge_refuses(edge: Node, backend: Backend) -> None:
    """Waits until the backend's secret is void at the edge. The console shows what its own node knows."""
    url = f"http://127.0.0.1:{edge.http_port}/streams/{backend.key}/absent"
    headers = {"authorization": f"Bearer {backend.secret}"}

    async def refuses() -> bool:
        return (await client.get(url, headers=headers)).status_code == 401

    async with httpx2.AsyncClient(timeout=deadline(30), trust_env=False) as client:
        await until(refuses, "the edge has dropped the old secret")


async def rotate(tab: Tab, echo: Tab, edge: Node, backend: Backend) -> None:
    await follow(tab, "Setup", ".parts")
    await tab.until(f"{shows('Not shown.')} && {shows('SECRET=your-secret')}")
    await follow(tab, "Rotate the secret")
    secret = (await read_env(tab))["APP_SECRET"]
    await follow(tab, "Drop the old secret")
    await tab.until(shows("Rotate the secret"))
    await until_the_edge_refuses(edge, backend)
    await echo.run("errors.length = here.length = 0; join()")
    await echo.until("errors.join() === '401'")
    backend.secret = secret
    await echo.run("join()")
    await echo.until("here.length > 0")


async def disable_and_remove(tab: Tab, echo: Tab, app_id: str) -> None:
    await follow(tab, "Settings", ".parts")
    await fill(tab, "[name=name]", HOSTILE)
    await enter(tab)
    await tab.until(shows(HOSTILE, "h1"))
    await follow(tab, "Disable the app")
    await tab.until(shows("disabled", ".title"))
    await echo.until("echo.connector.pusher.connection.state !== 'connected'")
    await follow(tab, "Apps", ".crumbs")
    await follow(tab, HOSTILE, ".apps")
    await follow(tab, "Settings", ".parts")
    await fill(tab, "[name=confirmation]", "yes")
    assert await tab.run("document.querySelector('.ending form button').disabled")
    await fill(tab, "[name=confirmation]", app_id)
    await look(tab, "app-remove")
    await enter(tab)
    await tab.until(shows("1 app with"))
    await tab.run(f"location.hash = '#/app?id={app_id}'")
    await tab.until(shows("There is no such app"))


async def read_the_configured_app(tab: Tab) -> None:
    await follow(tab, "Apps", "nav")
    await tab.until(f"{shows('in the configuration', '.apps')} && {shows('added at run time', '.apps')}")
    await look(tab, "apps")
    await follow(tab, "Intranet")
    await follow(tab, "Settings", ".parts")
    await tab.until(shows("riverbus config reload"))
    assert await tab.run("document.querySelectorAll('main :is(input, button):enabled').length") == 0
    await look(tab, "app-configured")
    await follow(tab, "Apps", ".crumbs")


async def come_without_the_token(browser: Chromium, url: str, app_id: str) -> None:
    async with browser.tab(f"{url}#/app?id={app_id}") as tab:
        await tab.until(shows("Operator access required"))
        assert not await tab.run(shows("Shop", "body"))
    async with httpx2.AsyncClient(base_url=f"{url}api/", trust_env=False) as client:
        for path in ("apps", *(f"apps/{app_id}{rest}" for rest in ("", "/log", "/channels", "/connections"))):
            assert (await client.get(path)).status_code in (401, 403)


@pytest.mark.needs(PUSHER_JS, ECHO_JS)
async def test_an_app_is_added_and_its_log_shows_why_echo_gets_no_events(tmp_path: Path) -> None:
    async with (
        with_edges(tmp_path, config=CONFIG) as (cluster, [edge]),
        serving_backend() as backend,
        chromium(tmp_path / "profile") as browser,
        browser.tab((url := f"http://127.0.0.1:{cluster.nodes[0].admin_port}/") + f"#token={TOKEN}", 1280) as tab,
    ):
        env = await add_app(tab, "Shop")
        assert (env["HOST"], env["PORT"]) == ("127.0.0.1", str(cluster.nodes[0].http_port))
        await look(tab, "app-setup")
        backend.key = env["APP_KEY"]
        assert await copied(tab, "Secret") == env["APP_SECRET"]
        await tab.run(f"{RECORD_REQUESTS}; window.confirm = () => true; 0")
        await add_webhook(tab, backend)
        await come_without_the_token(browser, url, env["APP_ID"])
        await tab.do("Page.bringToFront")
        await read_the_configured_app(tab)
        await follow(tab, "Shop", ".apps")
        await tab.until(RECORDING)
        await look(tab, "app-empty")
        async with echo_page(browser, edge, backend, tab) as echo:
            refused_id = await sign_wrongly_and_then_rightly(tab, echo, backend, env["APP_SECRET"])
            await send_an_event(tab, echo)
            await find_the_member(tab, await echo.run("echo.socketId()"), refused_id)
            await see_hostile_text(tab, echo, backend)
            seen = await tab.run("answered.join() + document.body.innerHTML + JSON.stringify({ ...sessionStorage })")
            assert [it for it in (env["APP_SECRET"], CONFIGURED_SECRET, *backend.signatures) if it in seen] == []
            await rotate(tab, echo, edge, backend)
            await disable_and_remove(tab, echo, env["APP_ID"])
        assert await tab.run("document.title") == "Apps · Riverbus"
        assert tab.errors == []


async def stay_small_in_a_crowd(tab: Tab) -> None:
    await send(tab, "news", "pusher:forged", "{}")
    await tab.until(shows("pusher:", ".send [role=alert]"))
    await tab.run(CROWDED)
    await tab.until(f"{shows('events 200+')} && {shows('records were left out')} && {shows('from worker-1 of node 3')}")
    assert await tab.run(shows("may be missing from node 2"))
    assert await tab.run("document.querySelectorAll('.record').length") == 200
    await look(tab, "app-crowded")
    await follow(tab, "Pause")
    await follow(tab, "Clear")
    assert await tab.run("document.querySelectorAll('.record').length") == 0
    await follow(tab, "Apps", "nav")
    await tab.until(shows("1,000 apps"))
    assert await tab.run("document.querySelectorAll('.apps .row').length") == 100
    await fill(tab, "#search", "team 987.")
    assert await tab.run(f"{shows('1 of 1,000 apps')} && {shows('Team 987.', '.apps')}")


async def poll_only_in_sight(tab: Tab) -> None:
    await tab.run(RECORD_REQUESTS)
    await tab.until("asked.filter((path) => path.includes('api/pulse')).length >= 2")
    assert not await tab.run("asked.some((path) => path.includes('/log'))")  # its view is closed
    await tab.run("history.back()")
    await tab.until("asked.some((path) => path.includes('/log'))")
    # Each poll looks whether the page is hidden. There are three, so the log's has looked after six looks.
    await tab.run("Object.defineProperty(document, 'hidden', { get: () => ++looks }); looks = asked.length = 0")
    await tab.until("looks >= 6")
    assert await tab.run("asked") == []


async def test_apps_work_through_the_consoles_of_dev_and_of_a_data_directory(tmp_path: Path) -> None:
    with dev(tmp_path / "dev", nodes=1) as cluster:
        async with chromium(tmp_path / "profile") as browser:
            async with browser.tab(console_of(cluster), 1280) as tab:
                await follow(tab, "Apps", "nav")
                await follow(tab, "Built-in app")
                await follow(tab, "Setup", ".parts")
                await tab.until(f"{shows('SECRET=app-secret')} && {shows('its secret is public')}")
                await add_app(tab, "Shop")
                assert tab.errors == []
            [data] = {socket.parent for socket in (tmp_path / "dev").glob("*/admin.sock")}
            with started("console", "--data", str(data)) as console:
                async with browser.tab(read_line(console).decode(), 1280) as tab:
                    await follow(tab, "Apps", "nav")
                    await follow(tab, "Shop")
                    await tab.until(RECORDING)
                    await send(tab, "news", "hello", "{}")
                    await logs(tab, "event.doubtful", "Nobody is subscribed")
                    await stay_small_in_a_crowd(tab)
                    await poll_only_in_sight(tab)
                    assert tab.errors == []
