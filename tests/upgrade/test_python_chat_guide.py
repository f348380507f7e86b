"""The programs of the previous release's guide to Python chats give the same results with both releases.

`make upgrade` runs this file. Only the address of the bus and the agent's tool are changed in the programs.
"""

import asyncio
import json
import os
import re
import subprocess
import sys

import pytest

from tests.ai.provider import END, FAILURE, paying, serving, text
from tests.ai.test_frameworks import FRAMEWORKS, NO_TELEMETRY, OLDEST, OLDEST_GUARDED, ROOT
from tests.kit.cluster import running
from tests.upgrade.released import COMMIT, extract

pytestmark = [pytest.mark.long, pytest.mark.needs("git", FRAMEWORKS, OLDEST, OLDEST_GUARDED), pytest.mark.timeout(300)]

PREPARATION = """
import asyncio, json, os

assert riverbus.__file__.startswith(os.environ["PYTHONPATH"].split(os.pathsep)[0])

agent = Agent("openai-chat:gpt-4o-mini")  # the guide's own `pay` waits for an approval

@agent.tool_plain
def pay(euros: int) -> int:
    return euros

def said(words):
    return {"id": "q", "role": "user", "parts": [{"type": "text", "text": words}]}

turn = {"id": "t", "question": said("Pay 5"), "after": None}
body = {"id": "7", "trigger": "submit-message", "turn": turn, "messages": [turn["question"]]}
"""
ROUTE = """
async def main():
    await open_chat("route")
    await ask("route", body)
    print(json.dumps(await Conversation(bus, app, "chat/route").message(turn)))

asyncio.run(main())
"""
JOB = """
SyncConversation(bus, app, "chat/job").ask(turn)
answer_job("job", body)
print(json.dumps(database["job"][-1]))
"""


@pytest.fixture
def guide():
    return subprocess.check_output(["git", "show", f"{COMMIT}:docs/use/ai-python.md"], cwd=ROOT, text=True)


@pytest.fixture(params=["previous", "this"])
def source(request, tmp_path):
    if request.param == "this":
        return ROOT / "src"
    extract(tmp_path, "src")
    return tmp_path / "src"


@pytest.mark.parametrize("packages", [OLDEST, OLDEST_GUARDED, FRAMEWORKS], ids=lambda path: path.name)
async def test_a_question_is_retried_and_answered_with_a_tool(guide, source, packages, tmp_path):
    paths = os.pathsep.join(map(str, (source, packages, FRAMEWORKS)))  # the last supplies FastAPI if necessary
    async with running(tmp_path, count=1) as cluster:
        route, _fallback, job = re.findall(r"```python\n(.*?)```", guide, re.DOTALL)
        for program, main in ((route, ROUTE), (job, JOB)):
            code = program.replace("redis://127.0.0.1:6380", cluster.url) + PREPARATION + main
            with serving([text("Wrong"), FAILURE], paying(5), [text("Done"), END]) as provider:
                settings = {"PYTHONPATH": paths, "OPENAI_BASE_URL": provider.url, "OPENAI_API_KEY": "none"}
                output = await asyncio.to_thread(
                    subprocess.check_output, [sys.executable, "-c", code], env=os.environ | NO_TELEMETRY | settings
                )
            parts = [part for part in json.loads(output)["parts"] if part["type"] != "step-start"]
            assert [part.get("output") or part["text"] for part in parts] == [5, "Done"]
            assert [request["messages"][0]["content"] for request in provider.requests] == ["Pay 5"] * 3
