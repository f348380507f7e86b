"""docs/start/laravel.md, as its reader follows it: its commands add an app, and its files make a Laravel project.

Only ports, the data directory and the app's values are changed. debian/laravel_app/ has the rest of the project.
"""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from fnmatch import fnmatchcase
from pathlib import Path

import httpx2
import pytest
import pytest_asyncio

from riverbus.runtime.config.apps import AppSection
from riverbus.runtime.config.config import Config
from tests.browser.chromium import CHROMIUM, Chromium, Tab, chromium
from tests.clients.test_applications import HERE, INSTALLED, copy_scripts, node
from tests.kit import processes
from tests.kit.cluster import Node, running
from tests.kit.deadlines import deadline
from tests.kit.js import link_modules
from tests.kit.launcher import die_with_parent
from tests.kit.ports import free_ports
from tests.kit.waiting import until

GUIDE = (HERE.parents[1] / "docs/start/laravel.md").read_text()
SETTINGS = (HERE.parents[1] / "docs/reference/reverb-and-soketi.md").read_text()
MODULES = INSTALLED / "node/node_modules"
COMPOSER = INSTALLED / "php/vendor/autoload.php"
SOKETI = MODULES / "@soketi/soketi/dist/cli/cli.js"
PUSHER, QUEUE = "The pusher broadcaster", "The queue and the cache"
RECORD = "window.lines = []; console.log = (...words) => lines.push(words.join(' '))"

needs_all = pytest.mark.needs(CHROMIUM, "php", "node", Path("/usr/share/php/Illuminate/Foundation"), MODULES / "vite")
one_loop = pytest.mark.asyncio(loop_scope="module")


def blocks() -> list[tuple[str, str, str]]:
    """The guide's files: the heading above each block, the name in its first line, and the block."""
    sections = re.split(r"^## (.+)\n", GUIDE, flags=re.MULTILINE)[1:]
    return [
        (heading, name, block)
        for heading, text in zip(sections[::2], sections[1::2], strict=True)
        for block, name in re.findall(r"^```\w+\n((?:<\?php )?(?://|#|\{\{--) (\S+).*?)^```", text, re.M | re.S)
    ]


def command(start: str, at: Node, values: dict[str, str]) -> list[str]:
    """The arguments of the guide's first command that begins so."""
    line = re.search(rf"^(?:\$ )?riverbus ({start}.*)", GUIDE, re.MULTILINE)[1]
    return [*(values.get(word, word) for word in shlex.split(line)), "--data", str(at.data)]


def settings_in(text: str) -> dict[str, str]:
    return dict(re.findall(r"^((?:PUSHER|REVERB)_\w+)=(.*)", text, re.MULTILINE))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def bus(tmp_path_factory) -> AsyncIterator[Node]:
    async with running(tmp_path_factory.mktemp("laravel"), count=1, config="") as cluster:
        yield cluster.nodes[0]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def browser(tmp_path_factory) -> AsyncIterator[Chromium]:
    async with chromium(tmp_path_factory.mktemp("chromium")) as started:
        yield started


def add_app(at: Node) -> dict[str, str]:
    """What the reader has in place of the guide's values."""
    printed = settings_in(processes.riverbus(*command("app add", at, {})).stdout.decode())
    shown = settings_in(GUIDE.partition("\n## 2.")[0])
    assert (printed.keys(), printed["REVERB_PORT"]) == (shown.keys(), str(at.http_port))
    return {shown[name]: printed[name] for name in shown} | {"6380": str(at.resp_port)}


def write_project(folder: Path, values: dict[str, str], *headings: str) -> None:
    """A block is added to its file. Those of PUSHER replace theirs, and they and QUEUE's need their heading."""
    files = {"config/app.php": "<?php return [];", "routes/web.php": "<?php\n", "routes/channels.php": "<?php\n"}
    for heading, name, block in blocks():
        if name == "config/broadcasting.php":
            files[name] = f"<?php return [\n{block}];"
        elif heading not in (PUSHER, QUEUE) or heading in headings:
            files[name] = ("" if heading == PUSHER else files.get(name, "")) + block
    files[".env"] = re.sub(r"(?<==)\S+", lambda value: values.get(value[0], value[0]), files[".env"])
    if QUEUE in headings:
        files["app/Events/Notice.php"] = files["app/Events/Notice.php"].replace("BroadcastNow", "Broadcast")
    for name, text in (files | {"storage/.keep": "", "bootstrap/cache/.keep": ""}).items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    link_modules(folder)
    vite = node("vite_build", str(folder))
    copy_scripts(vite)
    subprocess.run(vite.command, check=True, timeout=deadline(60))


@asynccontextmanager
async def laravel(folder: Path, at: Node, *headings: str) -> AsyncIterator[httpx2.AsyncClient]:
    """A client of the guide's project. PHP's log is in the output of a test that fails."""
    await asyncio.to_thread(lambda: write_project(folder, add_app(at), *headings))
    address = f"127.0.0.1:{free_ports(1)[0]}"
    process = await asyncio.create_subprocess_exec(
        *(
            "php",
            "-q",
            "-d",
            "error_log=/dev/stderr",
            "-S",
            address,
            "-t",
            "public",
            HERE / "debian/laravel_app/server.php",
        ),
        cwd=folder,
        env={"PATH": os.environ["PATH"], "COMPOSER_AUTOLOAD": str(COMPOSER) if COMPOSER.exists() else ""},
        preexec_fn=die_with_parent,
    )
    try:
        async with httpx2.AsyncClient(base_url=f"http://{address}", timeout=deadline(30)) as client:
            await until(lambda: _serves(client), "PHP listens")
            yield client
    finally:
        process.kill()
        await process.wait()


async def _serves(client: httpx2.AsyncClient) -> bool:
    try:
        return (await client.get("/build/app.js")).is_success
    except httpx2.ConnectError:
        return False


@asynccontextmanager
async def logged_in(browser: Chromium, site: httpx2.AsyncClient, user: int) -> AsyncIterator[Tab]:
    """Each user has a host name, and so a cookie. `lines` is what the browser's console shows."""
    async with browser.tab("about:blank") as tab:
        await tab.do("Page.enable")
        await tab.do("Page.addScriptToEvaluateOnNewDocument", source=RECORD)
        await tab.do("Page.navigate", url=f"http://user-{user}.localhost:{site.base_url.port}/test/login/{user}")
        await tab.until("window.say && Echo.connector.pusher.allChannels().every((channel) => channel.subscribed)")
        yield tab
        assert tab.errors == []
        await tab.run("Echo.disconnect()")


@needs_all
@one_loop
@pytest.mark.timeout(180)
@pytest.mark.parametrize("headings", [(), (PUSHER,)], ids=["reverb", "pusher"])
async def test_the_guide_s_project_reaches_two_users(tmp_path: Path, bus: Node, browser: Chromium, headings) -> None:
    async def does(tab: Tab, script: str, hearer: Tab, line: str) -> None:
        await tab.run(f"void {script}")
        await hearer.until(f"lines.includes('{line}')")

    async with (
        laravel(tmp_path, bus, *headings) as site,
        logged_in(browser, site, 1) as ann,
        logged_in(browser, site, 2) as bjorn,
    ):
        await ann.until("lines.includes('joined: Björn')")
        await does(ann, "fetch('/remind')", ann, "inbox: Your order is ready")
        await does(ann, "say('hello')", bjorn, "lobby: hello")
        await does(bjorn, "say('hej')", ann, "lobby: hej")
        await does(ann, "typing('Ann')", bjorn, "typing: Ann")
        await does(bjorn, "Echo.leave('lobby')", ann, "left: Björn")
        assert await bjorn.run("new Promise((done) => Echo.private('inbox.1').error((it) => done(it.status)))") == 403
        (await site.get("/announce")).raise_for_status()
        news = "news: We are open"
        for tab, lines in (
            (ann, ["here: Ann", "joined: Björn", "inbox: Your order is ready", "lobby: hej", "left: Björn", news]),
            (bjorn, ["here: Ann, Björn", "lobby: hello", "typing: Ann", news]),
        ):
            await tab.until(f"lines.includes('{news}')")
            assert await tab.run("lines") == lines


@needs_all
@one_loop
@pytest.mark.timeout(180)
async def test_laravel_s_queue_and_cache_work_at_the_same_bus(tmp_path: Path, bus: Node, browser: Chromium) -> None:
    async with laravel(tmp_path, bus, QUEUE) as site, logged_in(browser, site, 1) as ann:
        (await site.get("/announce")).raise_for_status()
        assert (await site.get("/test/work")).json() == [1, 0]
        await ann.until("lines.includes('news: We are open')")
        assert (await site.get("/test/cache")).json() == {
            "get": {"id": 7},
            "add": [True, False],
            "increment": 5,
            "tags": ["5", True, None],
            "lock": [True, False, True],
            "flush": [True, None],
            "lock across a flush": [True, True, False],
        }


@needs_all
@one_loop
@pytest.mark.timeout(180)
async def test_a_webhook_reports_a_closed_tab_to_laravel(tmp_path: Path, bus: Node, browser: Chromium) -> None:
    async with laravel(tmp_path, bus) as site, logged_in(browser, site, 1) as ann:
        app_id = settings_in((tmp_path / ".env").read_text())["REVERB_APP_ID"]
        printed = command("app set", bus, {"your-id": app_id})
        arguments = [word.replace(":8000/", f":{site.base_url.port}/") for word in printed]
        await asyncio.to_thread(processes.riverbus, *arguments)
        unsigned = await site.post("/left", json={"events": []}, headers={"Accept": "application/json"})
        assert unsigned.status_code == 401
        async with logged_in(browser, site, 2):
            await ann.until("lines.includes('joined: Björn')")
        await ann.until("lines.includes('lobby: User 2 has left')")


@pytest.mark.full
@one_loop
async def test_an_app_of_reverb_keeps_its_values(bus: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("REVERB_APP_SECRET", "twentylettersorsoabc")
    arguments = command("app add id=", bus, {"id=your-id": "id=271828", "key=your-key": "key=kept"})
    printed = settings_in((await asyncio.to_thread(processes.riverbus, *arguments)).stdout.decode())
    assert [printed[f"PUSHER_APP_{name}"] for name in ("ID", "KEY")] == ["271828", "kept"]


def column(number: int) -> list[str]:
    """The names in a column of the tables of settings."""
    tables, _ = SETTINGS.split("\n## Differences from soketi\n")
    rows = re.findall(r"^\|.*", tables, re.MULTILINE)
    return [name for row in rows for name in re.findall("`(.+?)`", row.split("|")[1 + number])]


def test_the_settings_in_the_tables_exist() -> None:
    names = column(2)
    assert len(names) > 20
    for name in names:
        model = Config if "." in name else AppSection
        for key in name.split("."):
            assert key in model.model_fields, name
            model = model.model_fields[key].annotation


@pytest.mark.needs(SOKETI)
def test_the_tables_have_every_variable_of_soketi_and_no_other() -> None:
    theirs = re.findall(r"^ +([A-Z_0-9]+): '", SOKETI.read_text(), re.MULTILINE)
    listed = [name for name in column(1) if name.isupper()]
    assert len(theirs) > 100
    assert [name for name in theirs if not any(fnmatchcase(name, pattern) for pattern in listed)] == []
    assert [pattern for pattern in listed if not any(fnmatchcase(name, pattern) for name in theirs)] == []
