"""The jobs of docs/use/browser-streams.md, with their real frameworks, when they fail or are delivered again."""

import asyncio
import shutil
import sys
import sysconfig
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.docs.guides import ROOT, block
from tests.kit.cluster import running
from tests.kit.deadlines import within
from tests.kit.js import PACKAGE
from tests.kit.launcher import die_with_parent
from tests.programs.scenario import NODE, QUEUES_PYTHON

FRAMEWORKS = ROOT / ".venv-clients/ai"
WITH_FRAMEWORKS = f"import sys; sys.path.insert(0, {str(FRAMEWORKS)!r})\n"
WITH_RIVERBUS = f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n"

# In both queues, the second delivery of "twice" comes while the model of the first runs.
CELERY = """
calls = []

def model(name):
    calls.append(name)
    if name == "failing":
        raise ConnectionError
    if calls == ["twice"]:
        write_answer.apply([name, name])
    return ["Hello"]

with sync.connect(BUS) as bus:
    streams = [app.stream(bus, name) for name in ("twice", "failing")]
    for stream in streams:
        stream.create()
    for name in ("twice", "twice", "deleted", "failing"):
        print(write_answer.apply([name, name]).state, calls.count(name))
    print(*[stream.how_ended() for stream in streams])
"""
BULLMQ = """
const calls = [];

async function* model(name) {
  calls.push(name);
  if (name === "failing") throw new Error("the model has failed");
  if (calls.length === 1) await writeAnswer({ name, data: name, attemptsMade: 0, opts: { attempts: 3 } });
  yield "Hello";
}

const created = ["twice", "failing"];
for (const name of created) await createStream(streams + name, { secret });
for (const name of ["twice", "deleted", "failing"]) {
  let job = await queue.add(name, name, { attempts: 3 });
  while (!job.finishedOn) job = await queue.getJob(job.id);
  console.log(await job.getState(), job.attemptsMade, calls.filter((each) => each === name).length);
}
const headers = { Authorization: `Bearer ${secret}` };
for (const name of created) console.log((await fetch(streams + name, { headers })).headers.get("stream-end"));
process.exit();
"""
LANGGRAPH = """
import asyncio, contextlib, itertools, typing
import riverbus
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import StateGraph

class State(typing.TypedDict):
    question: str

calls = itertools.count(1)

async def model(state):
    call = next(calls)
    yield f"call{call}"
    if call in (1, 3, 4):
        raise ConnectionError

async def follow(stream):
    shown = []
    async for message in stream.read(on_restart=shown.clear):
        shown.append(message.payload["text"])
    return shown

async def main():
    steps = StateGraph(State).add_sequence([(name, node) for name in ("plan", "search", "reply")])
    graph = steps.set_entry_point("plan").compile(InMemorySaver())
    async with riverbus.connect("redis://127.0.0.1:6380") as bus:
        stream = bus.stream("a")
        await stream.create()
        page = asyncio.create_task(follow(stream))
        for _ in range(5):
            with contextlib.suppress(ConnectionError):
                await run_agent(graph, stream, {"question": "Hi"})
        print(*await page, await stream.how_ended())

asyncio.run(main())
"""


async def output_of(path, text, *program, cwd=None):
    """Runs a program at a new node, and returns its lines."""
    async with within(60), running(path, count=1) as cluster:
        [node] = cluster.nodes
        for before, port in ((":6001", node.http_port), (":6380", node.resp_port), (": 6380", node.resp_port)):
            text = text.replace(before, f":{port}")
        process = await asyncio.create_subprocess_exec(
            *program, text, cwd=cwd or path, stdout=asyncio.subprocess.PIPE, preexec_fn=die_with_parent
        )
        said, _ = await process.communicate()
    assert process.returncode == 0
    return said.decode().splitlines()


@pytest.mark.needs(QUEUES_PYTHON)
async def test_celery_repeats_only_what_has_failed(tmp_path):
    text = WITH_RIVERBUS + block("browser-streams", "from celery") + CELERY
    lines = await output_of(tmp_path, text, QUEUES_PYTHON, "-c")
    assert lines == ["SUCCESS 2", "SUCCESS 2", "SUCCESS 0", "FAILURE 4", "complete failed"]


@pytest.mark.needs("node", NODE / "node_modules/bullmq")
async def test_bullmq_repeats_only_what_has_failed(tmp_path):
    text = block("browser-streams", "bullmq") + BULLMQ
    with TemporaryDirectory(dir=NODE) as project:
        shutil.copytree(PACKAGE, Path(project, "node_modules/riverbus"))
        lines = await output_of(tmp_path, text, "node", "--input-type=module", "--eval", cwd=project)
    assert lines == ["completed 1 2", "completed 1 0", "failed 3 3", "complete", "failed"]


@pytest.mark.needs(FRAMEWORKS)
async def test_langgraph_repeats_the_step_behind_its_checkpoint(tmp_path):
    text = WITH_FRAMEWORKS + block("browser-streams", "langgraph_step") + LANGGRAPH
    assert await output_of(tmp_path, text, sys.executable, "-c") == ["call2 call5 call6 complete"]
