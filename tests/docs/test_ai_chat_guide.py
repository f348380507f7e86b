"""The programs of docs/use/ai-chat.md, in a strict Next.js project with the example's model."""

import json
import re
import shutil
import uuid
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx2
import pytest

from tests.browser.chromium import CHROMIUM, chromium
from tests.browser.test_retried_jobs import NEXT, NODE, run, started
from tests.docs.guides import block
from tests.js.test_package import CONFIG, INSTALLED, SECRET
from tests.kit.cluster import running
from tests.kit.js import CHAT, CHAT_MODULES, link_modules
from tests.kit.ports import free_ports
from tests.kit.proxies import is_listening
from tests.kit.waiting import until

pytestmark = [pytest.mark.needs("node", CHAT_MODULES, NEXT[1], INSTALLED, CHROMIUM), pytest.mark.timeout(600)]

APP = """
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import { tool, type UIMessage } from "ai";
import type { TurnRequest } from "riverbus/ai/server";
import { z } from "zod";

export const model = createOpenAICompatible({ name: "m", baseURL: "http://127.0.0.1:MODEL_PORT" })("m");
export const tools = { pay: tool({ inputSchema: z.object({ euros: z.int() }), execute: () => ({ receipt: 1 }) }) };
export const db = {
  async loadMessages(id: string): Promise<UIMessage[]> {
    return existsSync(`chats/${id}`) ? JSON.parse(readFileSync(`chats/${id}`, "utf8")) : [];
  },
  async replaceMessages(id: string, messages: UIMessage[]) {
    writeFileSync("chats/draft", JSON.stringify(messages));
    renameSync("chats/draft", `chats/${id}`);
  },
};
export const queue = {
  async add(name: string, data: { id: string; body: TurnRequest }, options: object): Promise<void> {
    await (await import("./jobs")).job({ data });
  },
};
"""
AROUND = {
    "app/layout.tsx": """export default function Layout({ children }: { children: React.ReactNode }) {
      return <html><body>{children}</body></html>;
    }""",
    "app/page.tsx": 'import { Chat } from "./chat"; export default function Home() { return <Chat id="1" />; }',
    "app/queued/route.ts": """import { enqueue } from "@/lib/jobs";
      export const POST = (request: Request) => enqueue(request, "2", "7");""",
    "next.config.mjs": """export default {
      turbopack: { root: "ROOT" },
      experimental: { cpus: 1, turbopackMinify: false, agentUpgrade: false },
    };""",
    "tsconfig.json": '{"compilerOptions": {"strict": true, "target": "es2022", "paths": {"@/*": ["./*"]}}}',
    "package.json": "{}",
    "provider.mjs": """import { createModel } from "./model.mjs";
      createModel((text) => ["re ", text]).listen(MODEL_PORT, "127.0.0.1");""",
}
ASK = "document.querySelector('input').value = 'Pay 5 euros to Ada'; document.querySelector('form').requestSubmit()"


@pytest.fixture
def project():
    """A folder below Next.js's own, which also has the AI SDK and TypeScript."""
    with TemporaryDirectory(dir=NODE) as name:
        folder = Path(name)
        link_modules(folder, CHAT_MODULES)
        for library in ("typescript", "@types"):
            (folder / "node_modules" / library).unlink(missing_ok=True)
            (folder / "node_modules" / library).symlink_to(INSTALLED / library)
        shutil.copy(CHAT / "model.mjs", folder)
        (folder / "chats").mkdir()
        yield folder


def write_files(project, values):
    of_guide = {
        "app/chat.tsx": block("ai-chat", "useConversation"),
        "lib/chat.ts": block("ai-chat", "new Conversation"),
        "app/api/chat/[id]/route.ts": block("ai-chat", "function route"),
        "lib/jobs.ts": block("ai-chat", "function job"),
    }
    assert not re.search(r"(?<!route) as |\bany\b|@ts-", "".join(of_guide.values()))
    for name, text in (of_guide | AROUND | {"lib/app.ts": APP}).items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(re.sub("|".join(values), lambda found: str(values[found[0]]), text))


def stored(project, chat_id):
    return json.loads((project / "chats" / chat_id).read_text())


async def approve_and_delete(project, tab, site):
    await tab.until("performance.getEntriesByType('resource').some(({ name }) => name.includes('/api/chat'))", 60)
    await tab.run("delete Crypto.prototype.randomUUID")  # as on plain HTTP, unless the host is localhost
    await tab.run(ASK)
    await tab.until("!!document.querySelector('p button')", 60)
    await tab.run("document.querySelector('p button').click()")
    await tab.until("document.body.innerText.includes('The money is on its way.')", 60)
    await until(lambda: "on its way" in str(stored(project, "1")), "the answer is saved")
    assert [uuid.UUID(message["id"]).version for message in stored(project, "1")] == [4, 4]
    assert (await site.delete("/api/chat/1")).status_code == 204
    await tab.until("document.body.innerText.includes('This chat was deleted.')", 60)
    assert stored(project, "1") == []


async def answer_in_a_job(project, site):
    question = {"id": "q", "role": "user", "parts": [{"type": "text", "text": "job"}]}
    body = {"turn": {"id": "t", "question": question, "after": None}, "messages": []}
    assert (await site.post("/queued", json={})).status_code == 400
    assert (await site.post("/queued", json=body)).status_code == 202
    assert [message["parts"][-1]["text"] for message in stored(project, "2")] == ["job", "re job"]


async def test_the_guide_builds_without_a_cast_and_works(project, tmp_path):
    port, model_port = free_ports(2)
    url = f"http://127.0.0.1:{port}"
    async with running(tmp_path, count=1, config=CONFIG) as cluster:
        bus = {"6001": cluster.nodes[0].http_port, "app-secret": SECRET}
        write_files(project, bus | {"MODEL_PORT": model_port, "ROOT": NODE.parent})
        await run(project, *NEXT, "build")
        async with (
            started(project, "node", "provider.mjs"),
            started(project, *NEXT, "start", "--hostname", "127.0.0.1", "--port", port),
            chromium(tmp_path / "profile") as browser,
            httpx2.AsyncClient(base_url=url, timeout=60) as site,
        ):
            await until(lambda: is_listening(port), "the site listens", 60)
            async with browser.tab(url) as tab:
                await approve_and_delete(project, tab, site)
            await answer_in_a_job(project, site)
