"""The programs of docs/use/ai-chat.md, with the example's model. The page is rendered as on a server."""

import asyncio
import shutil

import pytest

from tests.docs.guides import block
from tests.js.test_package import CONFIG, SECRET, run
from tests.kit.cluster import running
from tests.kit.js import CHAT, CHAT_MODULES, NODE_22, link_modules

AROUND = """
import { once } from "node:events";
import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import { renderToString } from "react-dom/server";
import { createModel } from "./model.mjs";

const server = createModel((text) => ["re ", text]).listen(0, "127.0.0.1").unref();
await once(server, "listening");
const model = createOpenAICompatible({ name: "m", baseURL: `http://127.0.0.1:${server.address().port}` })("m");
const queue = { add: (name, data) => job({ data }) };
function save(id, question, message) {
  console.log(id, message.id, message.parts.at(-1).text);
  if (id === "2") process.exit();
}
function post(text) {
  const question = { id: "q", role: "user", parts: [{ type: "text", text }] };
  const body = JSON.stringify({ turn: { id: "t", question }, messages: [question] });
  return new Request("http://127.0.0.1/", { method: "POST", headers: { "Content-Type": "application/json" }, body });
}
console.log(renderToString(<Chat id="1" />).includes("Stop"));
await enqueue(post("job"), "1");
await route(post("route"), { params: { id: "2" } });
"""


@pytest.mark.needs(NODE_22, CHAT_MODULES)
async def test_the_route_and_the_job_store_an_answer(tmp_path):
    link_modules(tmp_path, CHAT_MODULES)
    shutil.copy(CHAT / "model.mjs", tmp_path)
    text = block("ai-chat", "useConversation") + block("ai-chat", "function route") + block("ai-chat", "function job")
    async with running(tmp_path, count=1, config=CONFIG) as cluster:
        text = text.replace("6001", str(cluster.nodes[0].http_port)).replace("app-secret", SECRET)
        (tmp_path / "guide.jsx").write_text(text + AROUND)
        run(tmp_path, NODE_22, CHAT_MODULES / ".bin/esbuild", "guide.jsx", "--jsx=automatic", "--outfile=guide.mjs")
        said = await asyncio.to_thread(run, tmp_path, NODE_22, "guide.mjs")
    assert said.splitlines() == ["true", "1 t-answer re job", "2 t-answer re route"]
