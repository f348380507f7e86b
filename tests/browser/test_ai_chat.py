"""The example chat on two devices, with each backend, while things fail. SHOTS=DIR keeps screenshots there."""

import asyncio
import json
import os
import shlex
import shutil
import subprocess
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

import pytest

from tests.browser.accessibility import AXE, check_accessibility
from tests.browser.chromium import CHROMIUM, chromium
from tests.browser.test_retried_jobs import started
from tests.browser.test_streams import reload
from tests.js.test_package import CONFIG, SECRET
from tests.kit.cluster import running
from tests.kit.js import CHAT, CHAT_MODULES, NODE, ROOT, link_modules
from tests.kit.ports import free_ports
from tests.kit.proxies import is_listening
from tests.kit.waiting import until

pytestmark = [pytest.mark.needs(CHROMIUM, AXE, NODE, CHAT_MODULES), pytest.mark.timeout(300)]

FRAMEWORKS = ROOT / ".venv-clients/ai"
BACKENDS = {
    "javascript": (NODE, "backend.mjs"),
    "python": (f"PYTHONPATH={FRAMEWORKS}", sys.executable, "backend.py"),
}
NUMBERS = "".join(f" {number}" for number in range(30))
SHOWN = "[...document.querySelectorAll('article')].map((each) => each.textContent).join('|')"
BUTTON = "[...document.querySelectorAll('button')].find((each) => each.textContent === %r)"
ALERT = "document.querySelector('[role=alert]')?.textContent"
MARKUP = "<img src=x onerror=window.ran=1>"


class Network:
    """Relays to the first node that listens. While it has `cuts` left, it breaks off in the middle of an answer."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.cuts = 0
        self.is_down = False
        self._writers = []

    @asynccontextmanager
    async def serving(self):
        async with await asyncio.start_server(self._relay, "127.0.0.1") as server:
            try:
                yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/streams/app-key"
            finally:
                self.go_down()

    def go_down(self):
        self.is_down = True
        for writer in self._writers:
            writer.transport.abort()

    async def _relay(self, reader, writer):
        self._writers.append(writer)
        for node in [] if self.is_down else self.nodes:
            with suppress(OSError):
                far_reader, far_writer = await asyncio.open_connection("127.0.0.1", node.http_port)
                await asyncio.gather(self._copy(reader, far_writer), self._copy(far_reader, writer))
                break
        writer.close()

    async def _copy(self, reader, writer):
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                if self.cuts and b"text-delta" in data:
                    self.cuts -= 1
                    writer.write(data[: data.rindex(b"text-delta")])
                    break
                writer.write(data)
        writer.close()


class Devices:
    """A laptop and a phone, and the messages that both must show."""

    def __init__(self, laptop, phone, project):
        self.laptop, self.phone, self.project = laptop, phone, project
        self.said = []

    async def ask(self, tab, question, answer="Run 1:"):
        await tab.run("document.querySelector('input').focus()")
        await tab.do("Input.insertText", text=question)
        await press(tab, "Send")
        self.said += [question, answer]
        await self.show(answer)

    def release(self):
        (self.project / self.said[-2]).touch()

    async def show(self, answer):
        self.said[-1] = answer
        await self.until(f"{SHOWN} === {json.dumps('|'.join(self.said))}")

    async def finish(self, answer=f"Run 1:{NUMBERS}"):
        self.release()
        await self.show(answer)
        await self.until(f"!!{BUTTON % 'Send'}")

    async def until(self, script):
        for tab in (self.laptop, self.phone):
            await tab.until(script, 40)

    async def shoot(self, name):
        await check_accessibility(self.laptop, ["light"])
        await check_accessibility(self.phone, ["dark"])
        if folder := os.environ.get("SHOTS"):
            for device, tab in {"laptop": self.laptop, "phone": self.phone}.items():
                shot = Path(folder, f"{self.project.name}-{name}-{device}.png")
                await asyncio.to_thread(shot.write_bytes, await tab.picture())


async def press(tab, label):
    await tab.until(f"!!{BUTTON % label}")
    await tab.run(f"{BUTTON % label}.click()")


@pytest.fixture(
    params=["javascript", pytest.param("python", marks=[pytest.mark.variation, pytest.mark.needs(FRAMEWORKS)])]
)
def project(request, tmp_path):
    """The built example, in a folder with its backend's name."""
    folder = shutil.copytree(CHAT, tmp_path / request.param, ignore=shutil.ignore_patterns("node_modules", "dist"))
    shutil.copy(Path(__file__).with_name("held_model.mjs"), folder)
    link_modules(folder, CHAT_MODULES)
    program, *arguments = shlex.split(json.loads((CHAT / "package.json").read_text())["scripts"]["build"])
    subprocess.run([NODE, CHAT_MODULES / ".bin" / program, *arguments], cwd=folder, check=True)
    return folder


async def tools_a_reload_and_stop(both):
    for tab, city in ((both.laptop, "Lisbon"), (both.phone, "Oslo")):
        answer = f"Weather in {city}21 °C, sunnyThat is good weather for a walk by the river."
        await both.ask(tab, f"What is the weather in {city}?", answer)
    await both.ask(both.laptop, MARKUP)
    await reload(both.laptop)
    await both.show("Run 1:")
    await both.shoot("streaming")
    await both.finish()
    await both.ask(both.laptop, "Talk until the phone stops you")
    await press(both.phone, "Stop")
    await both.show("Run 1:Stopped")
    await until(lambda: (both.project / "connections").read_text() == "0", "the silent model is disconnected")


async def a_payment_that_the_other_device_approves(both):
    await both.ask(both.laptop, "Pay 20 euros to Ada", "20 € to AdaApproveDecline")
    await both.until(f"!!{BUTTON % 'Send'}")
    await both.shoot("approval")
    await press(both.phone, "Approve")
    await both.show("20 € to AdaReceipt 1The money is on its way.")


async def a_failing_provider(both):
    await both.ask(both.laptop, "Fail once")
    await both.finish(f"Run 2:{NUMBERS}")
    await both.ask(both.phone, "Fail always")
    await both.finish("Run 3:Failed")
    await both.until(f"{ALERT}?.includes('could not finish')")
    await both.shoot("errors")
    await press(both.laptop, "Try again")
    await both.finish("Run 6:Failed")


async def a_killed_backend(both, backend, start_backend):
    await both.ask(both.laptop, "Lose your backend")
    backend.kill()
    await backend.wait()
    await start_backend()
    await both.finish(f"Run 2:{NUMBERS}")
    await both.until(f"!{ALERT}")


async def a_bad_network_and_a_killed_node(both, network):
    await both.ask(both.phone, "Go through a tunnel")
    network.go_down()
    await both.until("!!document.querySelector('.away')")
    network.is_down, network.cuts = False, 4
    await both.finish()
    assert network.cuts == 0
    await both.ask(both.laptop, "Lose your node")
    await network.nodes[0].kill()
    await both.finish()


async def test_two_devices_end_with_the_same_text(project, tmp_path):
    async def start_backend():
        variables = (f"{name}={value}" for name, value in environment.items())
        process = await enter(started(project, "env", *variables, *BACKENDS[project.name]))
        await until(lambda: is_listening(port), "the backend listens", 90)
        return process

    port, model_port = free_ports(2)
    async with running(tmp_path, config=CONFIG) as cluster, AsyncExitStack() as stack:
        enter = stack.enter_async_context
        leader = await cluster.busiest_leader()
        network = Network(sorted(cluster.nodes, key=lambda node: node is not leader))
        environment = {
            "PORT": port,
            "LEASE": 3,
            "RIVERBUS_URL": cluster.url,
            "RIVERBUS_STREAMS": await enter(Network(network.nodes).serving()),
            "RIVERBUS_PUBLIC_STREAMS": await enter(network.serving()),
            "RIVERBUS_APP_SECRET": SECRET,
            "RIVERBUS_APP_PREFIX": "1:",
            "OPENAI_BASE_URL": f"http://127.0.0.1:{model_port}/v1",
            "OPENAI_API_KEY": "none",
        }
        await enter(started(project, NODE, "held_model.mjs", model_port))
        backend = await start_backend()
        browser = await enter(chromium(tmp_path / "profile"))
        url = f"http://127.0.0.1:{port}/?chat=42"
        both = Devices(await enter(browser.device(url, 900, 640)), await enter(browser.device(url, 390, 720)), project)
        await both.phone.do("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": "dark"}])
        await both.until("!!document.querySelector('.live')")
        await both.shoot("empty")

        await tools_a_reload_and_stop(both)
        await a_payment_that_the_other_device_approves(both)
        await a_failing_provider(both)
        await a_killed_backend(both, backend, start_backend)
        await a_bad_network_and_a_killed_node(both, network)

        await reload(both.phone)
        await both.finish()
        await both.shoot("end")
        await press(both.phone, "Delete")
        await both.until("document.body.textContent.includes('This chat was deleted')")
        assert await both.laptop.run("window.ran") is None
        assert both.laptop.errors == both.phone.errors == []
