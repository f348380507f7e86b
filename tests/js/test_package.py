"""The package for JavaScript, as a user gets it: packed, and installed into the Vite project in project/."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
import tomllib
from contextlib import asynccontextmanager
from pathlib import Path

import httpx2
import jwt
import pytest
import redis.asyncio

from riverbus import limits
from riverbus.contrib.pusher import App
from tests.browser.chromium import CHROMIUM, chromium
from tests.docs.guides import block, commands
from tests.kit.cluster import running
from tests.kit.deadlines import deadline, within
from tests.kit.js import CHAT, PACKAGE, ROOT
from tests.kit.jwt_keys import hmac_key
from tests.kit.launcher import die_with_parent
from tests.kit.proxies import HTTP_SAMPLES, http_proxy

PROJECT = Path(__file__).with_name("project")
INSTALLED = ROOT / ".venv-clients/vite/node_modules"
MANIFEST = json.loads((PACKAGE / "package.json").read_text())
SECRET = "a secret that is long enough for tokens"
CONFIG = f'[[app]]\nid = "1"\nkey = "app-key"\nsecret = "{SECRET}"\n'
APP = App("app-key", SECRET, prefix="1:")
SIGN = """
import { createToken } from "riverbus/server";
const sign = (options) => { try { return createToken(process.argv[1], options) } catch { return null } };
console.log(JSON.stringify(JSON.parse(process.argv[2]).map(sign)));
"""
# The first token expires while the writer pauses.
READ = "window.tokens = 0; window.answer = read('runs/1', { token: () => token(tokens++ ? 3600 : 2) }); 0"
SET_HIDDEN = """Object.defineProperty(document, 'hidden', { value: %s, configurable: true });
document.dispatchEvent(new Event('visibilitychange'))"""
# What the guide's listing needs of a browser. Its user presses Stop at the first message.
AROUND_STOP = """
const plainFetch = fetch, stopButton = {};
globalThis.fetch = (url, init) => (url === "/token" ? new Response(process.argv[1]) : plainFetch(url, init));
const output = { append(text) { console.log(text); stopButton.onclick() } };
"""

needs_project = pytest.mark.needs("node", "npm", INSTALLED / "vite")


def run(folder, *command):
    offline = {"npm_config_offline": "true", "npm_config_cache": str(folder.parent / "npm-cache")}
    ended = subprocess.run(
        command, cwd=folder, env=os.environ | offline, capture_output=True, text=True, timeout=deadline(120)
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """The project, after the guide's commands."""
    folder = tmp_path_factory.mktemp("js") / "project"
    shutil.copytree(PROJECT, folder)
    shutil.copytree(INSTALLED, folder / "node_modules", symlinks=True)
    for command in commands(block("javascript", "npm pack")):
        run(folder, *(word.replace("/path/to/clone", str(ROOT)) for word in command.line.split()))
    run(folder, "node_modules/.bin/vite", "build")
    yield folder
    shutil.rmtree(folder / "node_modules")


@asynccontextmanager
async def opened(project, profile, bus_url):
    """Yields a tab with the project's site, once Echo has joined its presence channel."""
    backend = await asyncio.create_subprocess_exec(
        "node", "backend.js", SECRET, cwd=project, stdout=subprocess.PIPE, preexec_fn=die_with_parent
    )
    try:
        url = f"http://127.0.0.1:{int(await backend.stdout.readline())}/?bus={bus_url}"
        async with within(120), chromium(profile) as browser, browser.tab(url) as tab:
            await tab.until("window.members?.[0]?.name === 'Zoë'")
            yield tab
            assert tab.errors == []
    finally:
        backend.kill()
        await backend.communicate()


def test_the_package_has_the_version_and_license_of_the_project_and_only_optional_peers():
    assert MANIFEST["version"] == tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert (PACKAGE / "LICENSE").read_text() == (ROOT / "LICENSE").read_text()
    locks = [json.loads((each / "package-lock.json").read_text())["packages"] for each in (PROJECT, CHAT)]
    assert "dependencies" not in MANIFEST
    assert MANIFEST["peerDependenciesMeta"] == {name: {"optional": True} for name in MANIFEST["peerDependencies"]}
    assert MANIFEST["peerDependencies"].keys() <= {name for lock in locks for name in lock[""]["dependencies"]}
    locked = [each for lock in locks for each in lock.values()]
    assert not any("resolved" in each for each in locked), "lock with --omit-lockfile-registry-resolved"


@needs_project
def test_the_types_fit_those_of_pusher_js_and_echo(project):
    assert run(project, "node_modules/.bin/tsc") == ""


@needs_project
def test_the_reader_under_scripted_faults(project):
    assert "# fail 0\n# cancelled 0\n" in run(project, "node", "--test-reporter=tap", "faults.js")


@needs_project
def test_a_token_that_its_getter_has_cached_is_renewed_in_time(project):
    assert "# fail 0\n# cancelled 0\n" in run(project, "node", "--test-reporter=tap", "renewals.js")


@needs_project
def test_tokens_have_the_claims_and_limits_of_those_from_python(project):
    def claims(token):
        found = jwt.decode(token, hmac_key(SECRET), ["HS256"], options={"verify_sub": False, "verify_exp": False})
        return found | {"iat": 0, "exp": found["exp"] - found["iat"]}

    rights = ["a"] * limits.TOKEN_RIGHTS_MAX
    user = "🙂" * limits.WEB_USER_LENGTH_MAX
    good = [{}, {"user": 0, "info": False, "ttl": 1.9}, {"user": None, "info": None}, {"read": rights, "user": user}]
    good += [{"read": "a/*", "write": ["b"], "subscribe": ["*"], "info": "x" * 5900, "ttl": limits.TOKEN_TTL_S_MAX}]
    bad = [{"ttl": ttl} for ttl in (0.5, "1h", limits.TOKEN_TTL_S_MAX + 1)]
    bad += [{"user": name} for name in ("", "a\nb", user + "a")]
    bad += [{"read": names} for names in ("", "a*b", [7], 7)]
    bad += [{"read": rights, "write": "b"}, {"info": "x" * 6100}, {"reads": "a"}]
    tokens = json.loads(run(project, "node", "--input-type=module", "--eval", SIGN, SECRET, json.dumps(good + bad)))
    assert [claims(token) for token in tokens[: len(good)]] == [claims(APP.token(**options)) for options in good]
    assert tokens[len(good) :] == [None] * len(bad)
    for options in bad:
        with pytest.raises((ValueError, TypeError)):
            APP.token(**options)


@needs_project
@pytest.mark.needs(CHROMIUM)
async def test_echo_and_a_reader_in_chromium_behind_a_proxy(project, tmp_path):
    async def add(name, *messages):
        return [await writer.xadd(f"1:stream:runs/{name}", {"data": json.dumps(each)}) for each in messages]

    async def send(number):
        await add(1, number)
        await APP.trigger(bus, "private-room.1", "number", number)

    async def both_outlast_a_token_a_killed_node_and_a_hidden_tab():
        await send(1)
        await tab.run(READ)
        await tab.until("answer.got.length === 1 && heard.length === 1 && tokens === 2", 40)
        await send(2)
        await node.kill()
        await tab.until("answer.failures.length >= 2")  # the proxy's errors
        await writer.connection_pool.disconnect()
        await node.start()
        await node.wait_ready()
        await send(3)
        await tab.until("answer.got.includes(3) && heard.includes(3)", 60)
        await tab.run(SET_HIDDEN % "true")
        await send(4)
        await tab.run(SET_HIDDEN % "false")
        await tab.until("answer.got.includes(4) && heard.includes(4)")
        await writer.execute_command("BUS.CLOSE", "1:stream:runs/1")
        assert await tab.run("Promise.all([answer.ended, heard, tokens])") == [[1, 2, 3, 4], [1, 2, 3, 4], 2]

    async def readers_begin_later_and_one_stops_the_writer():
        ids = await add("own", 1, 2, 3, 4)
        starts = [{"last": 1}, {"from": ids[1]}, {"since": ids[1]}]
        await tab.run(f"window.readers = {starts}.map((start) => read('runs/own', start)); 0")
        await tab.until("readers.every(({ got }) => got.length)")
        await add("own", 5)
        await tab.run("readers[0].stop().then(readers[1].stop)")
        assert await tab.run("Promise.all(readers.map(({ ended }) => ended))") == [[4, 5], [2, 3, 4, 5], [3, 4, 5]]
        with pytest.raises(redis.ResponseError, match="closed"):
            await add("own", 6)

    async def the_button_of_the_guide_ends_an_answer():
        await writer.execute_command("BUS.TAKE", "1:stream:runs/7", "writer", "lease", "LEASE", 600_000)
        await add(7, {"text": "Hel"})
        assert await asyncio.to_thread(shown_by_stop_sample, project, node.http_port) == "Hel\n (stopped)\n"

    async def an_early_end_is_an_error():
        with pytest.raises(LookupError):
            async with APP.stream(bus, "runs/failed").writer():
                raise LookupError
        assert await tab.run("read('runs/failed').ended") == ["failed", None]
        assert await tab.run("read('secret').ended") == ["refused", 403]
        assert await tab.run("answer.stop().catch(({ status }) => status)") == 403
        await add("deleted", 1)
        await tab.until("(window.deleted ??= read('runs/deleted')).got.length")
        await writer.delete("1:stream:runs/deleted")
        assert await tab.run("deleted.ended") == ["refused", 404]

    async with (
        running(tmp_path, count=1, config=CONFIG) as cluster,
        cluster.connect() as bus,
        redis.asyncio.Redis(port=(node := cluster.nodes[0]).resp_port, decode_responses=True) as writer,
        http_proxy(HTTP_SAMPLES["nginx"], tmp_path / "proxy", [node.http_port] * 3) as proxy,
        opened(project, tmp_path / "profile", proxy.url) as tab,
        httpx2.AsyncClient(base_url=f"http://127.0.0.1:{node.http_port}") as client,
    ):
        for name in ("resume.js", "resume.d.ts"):
            assert (await client.get(name)).content == (project / "node_modules/riverbus" / name).read_bytes()
        await both_outlast_a_token_a_killed_node_and_a_hidden_tab()
        await an_early_end_is_an_error()
        await readers_begin_later_and_one_stops_the_writer()
        await the_button_of_the_guide_ends_an_answer()


def shown_by_stop_sample(project, port):
    script = AROUND_STOP + block("javascript", "stopButton").replace("6001", str(port))
    token = APP.token(read="runs/7", write="runs/7")
    return run(project, "node", "--input-type=module", "--eval", script, token)
