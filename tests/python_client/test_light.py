"""Where only the client is installed: it needs none of the server's packages, and says so where they are missing."""

from __future__ import annotations

import re
import subprocess
import sys
import tomllib
from pathlib import Path

from tests.kit.deadlines import deadline
from tests.python_client.fake_server import served, url_of

PROJECT = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
SERVER = [re.split(r"[<>=]", each)[0].replace("-", "_") for each in PROJECT["optional-dependencies"]["server"]]
# What `pip install .` does not bring can't be imported.
HIDE = f"""
import sys

for name in {[*SERVER, "pydantic", "click", "anyio"]}:
    sys.modules[name] = None
"""


def run(text: str, *arguments: str, code: int = 0) -> str:
    done = subprocess.run(
        [sys.executable, "-c", HIDE + text, *arguments],
        capture_output=True,
        text=True,
        timeout=deadline(30),
        check=False,
    )
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


def test_the_client_works_and_loads_no_part_of_a_node() -> None:
    text = """
import asyncio
import riverbus

async def main():
    async with riverbus.connect(sys.argv[1]) as bus, bus.hub().subscribe("c") as messages:
        await bus.publish("c", "x")
        print((await anext(messages)).payload)

asyncio.run(main())
with riverbus.sync.connect(sys.argv[1]) as bus:
    print(bus.length("c"))
print({name.split(".")[1] for name in sys.modules if name.startswith("riverbus.")} - {"client"})
"""
    with served() as nodes:
        x, length, others = run(text, url_of(nodes)).splitlines()
    assert (x, length) == ("b'x'", "1")
    expected = {"certificates", "limits", "messages", "quoting", "sync", "text_files", "units"}
    assert eval(others) == expected  # noqa: S307 - a set that this test has printed


def test_the_client_and_its_integrations_import_nothing_that_only_unix_has() -> None:
    text = """
import asyncio, importlib, os, pkgutil
import broadcaster, channels.layers, opentelemetry.metrics, opentelemetry.trace, pytest, socketio

del os.fork, os.register_at_fork
for name in ("riverbus._native", "fcntl", "termios", "resource", "pwd", "grp"):
    sys.modules[name] = None

import riverbus.contrib, riverbus.sync

for module in pkgutil.iter_modules(riverbus.contrib.__path__, "riverbus.contrib."):
    print(importlib.import_module(module.name).__name__)
"""
    assert "riverbus.contrib.channels" in run(text).split()


def test_the_command_line_says_what_to_install() -> None:
    said = run("from riverbus.cli import run; sys.argv = ['riverbus', 'serve']; run()", code=1)
    assert said.startswith("riverbus: there is no typer: only the Python client is installed.")
    assert "pip install '.[server]'" in said
    assert said.count("\n") == 1


def test_a_bus_in_the_process_says_what_to_install() -> None:
    for call in ("riverbus.embedded()", "riverbus.sync.embedded()"):
        text = f"import riverbus\ntry:\n    {call}\nexcept ModuleNotFoundError as error:\n    print(error)"
        assert "an embedded bus is a node. In a clone of Riverbus: pip install '.[server]'" in run(text)
