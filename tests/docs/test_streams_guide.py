"""The programs of docs/use/browser-streams.md, as they stand there, at a node whose app checks secrets and tokens.

Only addresses and the secret are changed. tests/browser/test_streams.py has the guide's `EventSource` and its proxy.
tests/browser/test_retried_jobs.py has its job queues.
"""

from __future__ import annotations

import asyncio
import json
import re
from pathlib import Path

import pytest

from riverbus.contrib.pusher import App
from tests.docs.environment import Environment
from tests.docs.guides import block
from tests.kit.cluster import running
from tests.kit.deadlines import within
from tests.kit.js import MODULES, link_modules

SECRET = "a secret that is long enough for tokens"
APP = f'[[app]]\nid = "1"\nkey = "app-key"\nsecret = "{SECRET}"\n'
BROWSER = """
const output = { append: console.log }, plainFetch = fetch;
globalThis.fetch = (url, options) => (url === "/token" ? new Response("TOKEN") : plainFetch(url, options));
"""
# The transport of Durable Streams, and its route. They are joined without a web server.
CHAT = """
import { toDurableStreamResponse } from "@durable-streams/aisdk-transport";

export function respond(result, name, token) {
  const url = `http://127.0.0.1:6001/streams/app-key/${name}`;
  return toDurableStreamResponse({
    source: result.toUIMessageStream(),
    stream: { writeUrl: url, readUrl: `${url}?token=${token}`, headers: { Authorization: "Bearer app-secret" } },
  });
}
import { createDurableChatTransport } from "@durable-streams/aisdk-transport";

export const transport = createDurableChatTransport({ api: "/api/chat" });
import { readUIMessageStream, streamText } from "ai";
import { MockLanguageModelV3, convertArrayToReadableStream } from "ai/test";

const deltas = ["Hel", "lo", "!"].map((delta) => ({ type: "text-delta", id: "t", delta }));
const parts = [{ type: "text-start", id: "t" }, ...deltas, { type: "text-end", id: "t" }];
const model = new MockLanguageModelV3({ doStream: { stream: convertArrayToReadableStream(parts) } });
const plainFetch = fetch;
globalThis.fetch = (url, options) =>
  url === "/api/chat" ? respond(streamText({ model, prompt: "Hi" }), "runs/9", TOKEN) : plainFetch(url, options);
let last;
for await (last of readUIMessageStream({ stream: await transport.sendMessages({ chatId: "9", messages: [] }) }));
console.log(last.parts.at(-1).text);
"""


@pytest.mark.needs("node", MODULES / "@durable-streams/aisdk-transport")
async def test_the_readers_of_the_guide_get_an_answer(tmp_path: Path) -> None:
    async def run(text: str, *program: object) -> list[str]:
        ports = {"6001": node.http_port, "6380": node.resp_port}
        text = re.sub("|".join(ports), lambda found: str(ports[found[0]]), text)
        text = text.replace("app-secret", SECRET).replace('prefix=""', 'prefix="1:"')
        process = await asyncio.create_subprocess_exec(
            *map(str, program), text, cwd=tmp_path, stdout=asyncio.subprocess.PIPE
        )
        said, _ = await process.communicate()
        assert process.returncode == 0
        return said.decode().splitlines()

    async def run_js(text: str) -> list[str]:
        return await run(text, "node", "--input-type=module", "--eval")

    link_modules(tmp_path)
    reader = Environment(tmp_path / "venv")
    reader.install_for("browser-streams")
    pieces = ["Hel", "lo", "!"]
    async with within(60), running(tmp_path, count=1, config=APP) as cluster, cluster.connect() as bus:
        [node] = cluster.nodes
        app = App("app-key", SECRET, prefix="1:")
        token = app.token(read="runs/*")
        async with app.stream(bus, "runs/7").writer() as answer:
            await answer.pipe({"text": text} for text in pieces)
        assert await run_js(BROWSER.replace("TOKEN", token) + block("browser-streams", "readStream")) == pieces
        assert await run(block("browser-streams", 'payload["text"]'), reader.python, "-c") == pieces
        assert await run_js(CHAT.replace("TOKEN", json.dumps(token))) == ["Hello!"]
