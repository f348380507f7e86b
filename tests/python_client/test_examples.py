"""The examples are programs that run: each against a node of its own, as a newcomer would start it.

Each has the packages of `make run`, and those that its docstring says to install.
Those that serve for ever have stories of their own, in which something is killed.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx2
import pytest
from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed, InvalidStatus

import riverbus
from tests.docs.environment import Environment
from tests.kit.cluster import running
from tests.kit.deadlines import deadline, within
from tests.kit.ports import free_ports
from tests.kit.waiting import until

pytestmark = pytest.mark.full

EXAMPLES = Path(__file__).parents[2] / "examples"
SERVERS = {"answer_fastapi", "chat_fastapi", "worker"}
ENDING = sorted(path for path in EXAMPLES.glob("*.py") if path.stem not in SERVERS)


@asynccontextmanager
async def started(name: str, *arguments: str, **environment: str) -> AsyncIterator[asyncio.subprocess.Process]:
    example = EXAMPLES / f"{name}.py"
    with TemporaryDirectory() as directory:
        reader = Environment(Path(directory))
        for line in re.findall("`(pip install .+?)`", example.read_text()):
            reader.install(line)
        process = await asyncio.create_subprocess_exec(
            *(reader.python, "-u", example, *arguments),
            env={**os.environ, **environment},
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        try:
            yield process
        finally:
            if process.returncode is None:
                process.kill()
            await process.communicate()


def test_there_are_examples() -> None:
    assert len(ENDING) >= 5


@pytest.mark.timeout(60)
@pytest.mark.parametrize("example", ENDING, ids=lambda path: path.stem)
async def test_an_example_runs_to_its_end(example: Path, tmp_path: Path) -> None:
    async with (
        running(tmp_path, count=1) as cluster,
        started(example.stem, RIVERBUS_URL=cluster.url) as process,
        within(30),
    ):
        output, _ = await process.communicate()
        assert process.returncode == 0, output.decode()
        assert output


async def until_it_serves(process: asyncio.subprocess.Process) -> None:
    assert process.stdout is not None
    while line := await process.stdout.readline():
        if b"Uvicorn running" in line:
            return
    raise AssertionError("the server has ended")


PIECES = ["Hel", "lo\u2028"]
MODEL_ENDINGS = {"whole": "data: [DONE]\n\n", "cut": "", "error": 'data: {"error": "busy"}\n\ndata: [DONE]\n\n'}


async def serve_model(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Streams a chat completion, whose question chooses its ending."""
    with closing(writer):
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        [length] = re.findall(r"Content-Length: (\d+)", head)
        request = json.loads(await reader.readexactly(int(length)))
        assert head.startswith("POST /v1/chat/completions ")
        assert "Authorization: Bearer key" in head
        assert (request["model"], request["stream"]) == ("tiny", True)
        chunks = [{"choices": [{"delta": {"content": text}}]} for text in (None, *PIECES)] + [{"choices": []}]
        events = "".join(f"data: {json.dumps(chunk, ensure_ascii=False)}\n\n" for chunk in chunks)
        ending = MODEL_ENDINGS[request["messages"][0]["content"]]
        writer.write(f"HTTP/1.0 200 OK\r\n\r\n: waiting\n\n{events}{ending}".encode())


@pytest.mark.timeout(60)
async def test_an_answer_of_a_real_model_is_whole_or_has_failed(tmp_path: Path) -> None:
    port, model_port = free_ports(2)
    settings = {
        "PORT": str(port),
        "MODEL_URL": f"http://127.0.0.1:{model_port}/v1",
        "MODEL": "tiny",
        "MODEL_KEY": "key",
    }
    async with (
        await asyncio.start_server(serve_model, "127.0.0.1", model_port),
        running(tmp_path, count=1) as cluster,
        started("answer_fastapi", RIVERBUS_URL=cluster.url, **settings) as process,
        httpx2.AsyncClient(timeout=deadline(20), headers={"connection": "close"}) as client,
    ):
        await until_it_serves(process)
        for question in MODEL_ENDINGS:
            name = (await client.post(f"http://127.0.0.1:{port}/answers", json=question)).json()
            url = f"http://127.0.0.1:{cluster.nodes[0].http_port}/streams/app-key/answers/{name}"
            await client.get(f"{url}?offset=-1&live=sse")  # lasts until the end
            error = [] if question == "whole" else [{"streamError": "failed"}]
            assert (await client.get(url)).json()[1:] == [{"text": text} for text in PIECES] + error


@pytest.mark.timeout(60)
async def test_a_chat_server_lets_no_browser_wait_for_what_it_cannot_send(tmp_path: Path) -> None:
    server = f"127.0.0.1:{free_ports(1)[0]}"
    async with (
        within(50),
        running(tmp_path, count=1) as cluster,
        started("chat_fastapi", RIVERBUS_URL=cluster.url, PORT=server[10:]) as process,
        riverbus.connect(cluster.url) as bus,
    ):
        await until_it_serves(process)
        async with connect(f"ws://{server}/rooms/lobby/socket") as browser:
            await bus.publish("room lobby", b"\xff")  # this is no text
            with pytest.raises(ConnectionClosed):
                await browser.recv()
        with pytest.raises(InvalidStatus, match="400"):
            await connect(f"ws://{server}/rooms/lobby/socket?since=yesterday")
        async with httpx2.AsyncClient(timeout=deadline(20)) as web:
            headers = {"Last-Event-ID": "yesterday"}
            assert (await web.get(f"http://{server}/rooms/lobby/events", headers=headers)).status_code == 400
            assert (await web.post(f"http://{server}/rooms/{'x' * 17_000}", json="hello")).status_code == 400


@pytest.mark.timeout(120)
async def test_browsers_of_two_chat_servers_miss_nothing_when_a_node_is_killed(tmp_path: Path) -> None:
    async def say(server: str, text: str) -> None:
        """As a browser does: 503 means that nothing was said."""
        async with httpx2.AsyncClient(timeout=deadline(20)) as browser:
            answers = [await browser.post(f"http://{server}/rooms/lobby", json=text)]
            while answers[-1].status_code == 503:
                answers.append(await browser.post(f"http://{server}/rooms/lobby", json=text))
            answers[-1].raise_for_status()

    async def by_events(server: str, count: int, last_event_id: str) -> list[tuple[str, str]]:
        found = []
        headers = {"Last-Event-ID": last_event_id}
        async with (
            httpx2.AsyncClient(timeout=deadline(60)) as browser,
            browser.stream("GET", f"http://{server}/rooms/lobby/events", headers=headers) as response,
        ):
            async for line in response.aiter_lines():
                name, _, value = line.partition(": ")
                if name == "id":
                    last_event_id = value
                elif name == "data":
                    found.append((last_event_id, json.loads(value)))
                    if len(found) == count:
                        break
        return found

    async def by_socket(server: str, count: int) -> list[tuple[str, str]]:
        async with connect(f"ws://{server}/rooms/lobby/socket") as browser:
            await browser.send("from a socket")
            found = [json.loads(await browser.recv()) for _ in range(count)]
        return [(each["id"], each["text"]) for each in found]

    async with within(100), running(tmp_path) as cluster:
        servers = [f"127.0.0.1:{port}" for port in free_ports(2)]
        first, second = (started("chat_fastapi", RIVERBUS_URL=cluster.url, PORT=each[10:]) for each in servers)
        async with first as one, second as two:
            for process in (one, two):
                await until_it_serves(process)
            listening = [
                asyncio.create_task(by_events(servers[0], 21, "0-0")),
                asyncio.create_task(by_events(servers[1], 21, "0-0")),
                asyncio.create_task(by_socket(servers[1], 21)),
            ]
            for at in range(20):
                if at == 10:
                    await (await cluster.busiest_leader()).kill()
                await say(servers[at % 2], f"message {at}")
            heard = await asyncio.gather(*listening)
            assert heard[0] == heard[1] == heard[2]
            texts = [text for _, text in heard[0]]
            assert [text for text in texts if text != "from a socket"] == [f"message {at}" for at in range(20)]
            assert await by_events(servers[0], 5, heard[0][15][0]) == heard[0][16:]  # a browser that comes back


@pytest.mark.timeout(120)
async def test_workers_bill_each_order_once_though_one_of_them_and_a_node_are_killed(tmp_path: Path) -> None:
    orders = [f"order {at}".encode() for at in range(60)]

    async def both_wait() -> bool:
        if not await bus.execute("EXISTS", "orders", is_read=True):
            return False
        return len(await bus.execute("XINFO", "CONSUMERS", "orders", "billers", is_read=True)) == 2

    async with within(100), running(tmp_path) as cluster:
        options = {"RIVERBUS_URL": cluster.url, "LOST_AFTER": "2"}
        async with (
            cluster.connect() as bus,
            started("worker", "ann", **options) as ann,
            started("worker", "bob", **options) as bob,
        ):
            await until(both_wait, "both workers ask for orders")  # or the first may bill them all
            await bus.publish_many("orders", orders)
            for worker in (ann, bob):
                assert worker.stdout is not None
                assert b"has billed" in await worker.stdout.readline()
            ann.kill()
            await (await cluster.busiest_leader()).kill()
            async with bus.subscribe("invoices", since="0-0", on_gap="raise") as invoices:
                billed = {(await anext(invoices)).payload.removeprefix(b"invoice for ") for _ in orders}
            assert billed == set(orders)

            async def is_done() -> bool:
                [billers] = await bus.execute("XINFO", "GROUPS", "orders", is_read=True)
                return bool(billers[b"lag"] == billers[b"pending"] == 0)

            await until(is_done, "all orders are done")
            assert await bus.length("invoices") == len(orders)

            async def is_swept() -> bool:
                async with bus.group("orders", "billers", lost_after=2):
                    return len(await bus.execute("XINFO", "CONSUMERS", "orders", "billers", is_read=True)) == 1

            await until(is_swept, "the dead worker is forgotten")
