"""The guide's job queues and readers: a worker is killed in the middle of an answer, and the page ends with one text.

The model's first run stops after "Good", and leaves its process id in the file `first`. Its second says "Hello!".
The pages read through servers that compress, so the first text also shows that these hold nothing back.
"""

import asyncio
import os
import shutil
import signal
import sysconfig
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx2
import pytest

from tests.browser.chromium import CHROMIUM, chromium
from tests.docs.guides import block
from tests.kit.cluster import running
from tests.kit.js import PACKAGE
from tests.kit.launcher import die_with_parent
from tests.kit.ports import free_ports
from tests.kit.waiting import until
from tests.programs.scenario import NODE, QUEUES_PYTHON

pytestmark = [pytest.mark.needs(CHROMIUM, "node", NODE / "node_modules/next"), pytest.mark.timeout(300)]

PYTHON_MODEL = f"""
import os, pathlib, site, threading
site.addsitedir({sysconfig.get_path("purelib")!r})  # Celery's environment lacks riverbus

def model(question):
    first = pathlib.Path("first")
    if not first.exists():
        first.write_text(str(os.getpid()))
        yield "Good"
        threading.Event().wait()
    yield from ["Hel", "lo", "!"]
"""
JS_MODEL = """
import { existsSync, writeFileSync } from "node:fs";

async function* model() {
  if (!existsSync("first")) {
    writeFileSync("first", String(process.pid));
    yield "Good";
    await new Promise(() => {});
  }
  yield* ["Hel", "lo", "!"];
}
if (!existsSync("first")) writeFileSync("public/token", await ask("runs/7", "Hi", 7));
"""
QUICK_STALLS = "writeAnswer, { lockDuration: 2000, stalledInterval: 500, maxStalledCount: 100, "
EXPRESS = """
import { get } from "node:http";
import compression from "compression";
import express from "express";

express()
  .use(compression({ threshold: 0 }))
  .get("/", (_, response) => response.send("<p id=output></p>"))
  .use(({ url, headers }, response) =>
    get(process.argv[3] + url, { headers }, (bus) => bus.pipe(response.writeHead(bus.statusCode, bus.headers))))
  .listen(process.argv[2], "127.0.0.1");
"""
NEXT_CONFIG = """export default {
  rewrites: () => ["/streams/:rest*", "/sse/:rest*"].map((source) => ({ source, destination: "BUS" + source })),
  experimental: { cpus: 1, turbopackMinify: false, agentUpgrade: false }, // the last would ask npm for updates
};"""
NEXT_PAGE = """
import { readStream } from "riverbus";

globalThis.readStream = readStream;
export default function Page() {
  return <p id="output" ref={() => void (window.isHydrated = true)} />;
}
"""
NEXT = ("node", NODE / "node_modules/next/dist/bin/next")
NEXT_OFFLINE = {"NEXT_TELEMETRY_DISABLED": "1", "NEXT_IGNORE_INCORRECT_LOCKFILE": "1"}


@pytest.fixture
def project():
    """A folder below the installed modules, because Next.js follows no link that leaves its root."""
    with TemporaryDirectory(dir=NODE) as folder:
        shutil.copytree(PACKAGE, Path(folder, "node_modules/riverbus"))
        yield Path(folder)


@asynccontextmanager
async def started(project, *command):
    process = await asyncio.create_subprocess_exec(
        *map(str, command), cwd=project, env=os.environ | NEXT_OFFLINE, process_group=0, preexec_fn=die_with_parent
    )
    try:
        yield process
    finally:
        if process.returncode is None:
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()


async def run(project, *command):
    async with started(project, *command) as process:
        assert await process.wait() == 0


@asynccontextmanager
async def opened(port, profile):
    """Yields a tab with the site, once that serves its page compressed."""
    url = f"http://127.0.0.1:{port}/"

    async def compresses():
        with suppress(httpx2.TransportError):
            return "content-encoding" in (await client.get(url)).headers

    async with httpx2.AsyncClient() as client:
        await until(compresses, "the site serves", 60)
    async with chromium(profile) as browser, browser.tab(url) as tab:
        await tab.until("'output' in window")
        yield tab
        assert tab.errors == []


def at(node, listing):
    return listing.replace(":6001", f":{node.http_port}").replace(":6380", f":{node.resp_port}")


def through_site(listing):
    return listing.replace("http://127.0.0.1:6001", "")


async def kill_worker_in_answer(tab, project):
    await tab.until("output.textContent === 'Good'", 60)
    os.kill(int((project / "first").read_text()), signal.SIGKILL)


async def hear_a_channel(tab, cluster):
    await tab.run(
        "window.news = new EventSource('/sse/app-key/news'); news.onmessage = (e) => (window.heard = e.data); 0"
    )
    await tab.until("news.readyState === news.OPEN")
    async with cluster.connect() as bus:
        await bus.publish("news", "now")
    await tab.until("window.heard?.includes('now')")


@pytest.mark.needs(QUEUES_PYTHON)
async def test_celery_and_an_event_source_behind_express(project, tmp_path):
    [port] = free_ports(1)
    worker = ("-m", "celery", "--app", "jobs.queue", "worker", "--concurrency=1", "--without-mingle")
    async with running(tmp_path, count=1) as cluster:
        [node] = cluster.nodes
        (project / "jobs.py").write_text(PYTHON_MODEL + at(node, block("browser-streams", "from celery")))
        (project / "site.mjs").write_text(EXPRESS)
        await run(project, QUEUES_PYTHON, "-c", "import jobs; open('token', 'w').write(jobs.ask('runs/7', 'Hi', 7))")
        async with (
            started(project, QUEUES_PYTHON, *worker),
            started(project, "node", "site.mjs", port, f"http://127.0.0.1:{node.http_port}"),
            opened(port, tmp_path / "profile") as tab,
        ):
            reader = through_site(block("browser-streams", "new EventSource"))
            await tab.run(f"window.token = {(project / 'token').read_text()!r}")
            await tab.run(reader.replace("source.close()", "source.close(), window.hasEnded = true"))
            await kill_worker_in_answer(tab, project)
            await tab.until("window.hasEnded", 60)
            assert await tab.run("output.textContent") == "Hello!"
            await tab.run(reader.replace("runs/7", "runs/absent"))
            await tab.until("output.textContent.endsWith('(unavailable)')")
            await hear_a_channel(tab, cluster)


@pytest.mark.variation  # for the build
async def test_bullmq_and_read_stream_behind_next_js(project, tmp_path):
    [port] = free_ports(1)
    token = project / "public/token"
    async with running(tmp_path, count=1) as cluster:
        [node] = cluster.nodes
        jobs = at(node, block("browser-streams", "bullmq")).replace("port: 6380", f"port: {node.resp_port}")
        (project / "jobs.mjs").write_text(jobs.replace("writeAnswer, { ", QUICK_STALLS) + JS_MODEL)
        (project / "next.config.mjs").write_text(NEXT_CONFIG.replace("BUS", f"http://127.0.0.1:{node.http_port}"))
        (project / "pages").mkdir()
        (project / "pages/index.jsx").write_text(NEXT_PAGE)
        token.parent.mkdir()
        token.touch()
        await run(project, *NEXT, "build")
        async with (
            started(project, "node", "jobs.mjs"),
            started(project, *NEXT, "start", "--hostname", "127.0.0.1", "--port", port),
            opened(port, tmp_path / "profile") as tab,
        ):
            await until(token.read_text, "the question is asked")
            await tab.until("window.isHydrated")
            _, _, reader = through_site(block("browser-streams", "readStream")).partition("\n")  # without its import
            await tab.run(f"void (async () => {{ {reader}; window.ended = [answer.attempt, answer.end] }})()")
            await kill_worker_in_answer(tab, project)
            async with started(project, "node", "jobs.mjs"):
                await tab.until("window.ended", 60)
            assert await tab.run("[output.textContent, ...ended]") == ["Hello!", 2, "complete"]
            await hear_a_channel(tab, cluster)
