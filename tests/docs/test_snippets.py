"""The programs and settings that README.md and docs/ show are type-checked as strictly as our own code, and run.

Only addresses are changed. They run at a node whose channel `chat` has lost the beginning of its history, as every
channel has after a while. A program that ends has to end well; one that goes on for ever has to say something first.
A guide's programs have only the packages that `make run` and that guide install.
The tutorial's programs are only type-checked here: test_tutorial.py runs them. So are those of ai-python.md, which
tests/ai/with_frameworks.py runs.
"""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from riverbus.runtime.config import config
from tests.docs.environment import Environment
from tests.docs.guides import GUIDES, fenced
from tests.docs.tutorial import TUTORIAL, Listing, steps
from tests.kit.cluster import running
from tests.kit.deadlines import within

ROOT = Path(__file__).parents[2]
UNTYPED = "# mypy: allow-untyped-calls\n"  # redis-py has types for a part of itself only
ENDLESS = ("async for message in", "async for item in", ".listen()", ".get_message")

# A page shows what its reader writes. What stands around that: other files of the reader's, and what calls it.
FILES = {
    "stacks.py": (ROOT / "examples" / "fuzz_interface.py").read_text(),
    "chat/gaps.py": "def on_gap(gap: object) -> None: ...\n",
}
BEFORE = {"fuzzing_2": "from riverbus.fuzz import pair\nfrom stacks import ListStack, SlicingStack, Stack\n\n"}
AFTER = {
    "fuzzing_1": """
try:
    test_stacks()
except AssertionError as difference:
    print(difference)
""",
    "fuzzing_2": """
try:
    test_slicing_stack_differs_from_list_stack()
except AssertionError as difference:
    print(difference)
""",
    "python_client_4": """
import asyncio

async def main() -> None:
    await bus.publish("room 7", "hello")
    async for event in server_sent_events("7", "0-0"):
        print(event)

asyncio.run(main())
""",
    "frameworks_1": """
import asyncio
from channels.layers import get_channel_layer
from django.conf import settings

settings.configure(CHANNEL_LAYERS=CHANNEL_LAYERS)
asyncio.run(get_channel_layer().send("thumbnails", {"type": "make"}))
""",
    "frameworks_2": """
async def main() -> None:
    async with broadcast:
        await broadcast.publish("chatroom", "hello")
        async for event in server_sent_events("0-0"):
            print(event)
            break

import asyncio
asyncio.run(main())
""",
    "frameworks_3": """
import asyncio
asyncio.run(server.emit("news", "hello"))
""",
    "frameworks_4": """
if __name__ == "__main__":
    import pytest
    raise SystemExit(pytest.main(["-q", "-p", "no:cacheprovider", __file__]))
""",
}


def snippets(language: str, root: Path = ROOT) -> Iterator[tuple[str, str]]:
    for page in [root / "README.md", *sorted(set(root.glob("docs/**/*.md")) - {root / TUTORIAL.relative_to(ROOT)})]:
        texts = [each.text for each in fenced(page) if each.language == language]
        for number, text in enumerate(texts, 1):
            yield f"{page.stem.lower().replace('-', '_')}_{number}", text


def python_for(program: Path) -> str:
    """Returns the interpreter of the program's reader. Outside the guides, that is a developer."""
    guide = {name.lower().replace("-", "_"): name for name in GUIDES}.get(program.stem.rpartition("_")[0])
    if guide is None:
        return sys.executable
    environment = Environment(program.with_suffix(".venv"))
    environment.install_for(guide)
    return str(environment.python)


def put_right(text: str, port: int) -> str:
    text = re.sub(r"(redis|riverbus)://[\w.:,-]+", rf"\1://127.0.0.1:{port}", text).replace("port=6380", f"port={port}")
    return re.sub(r'"10\.0\.0\.\d", 6380', f'"127.0.0.1", {port}', text)


def complete_programs(
    root: Path = ROOT, before: dict[str, str] = BEFORE, after: dict[str, str] = AFTER
) -> dict[str, str]:
    return {
        name: UNTYPED + before.get(name, "") + text + after.get(name, "") for name, text in snippets("python", root)
    }


def write_programs(programs: dict[str, str], directory: Path, port: int = 6380) -> list[Path]:
    for name, text in FILES.items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(text)
    for name, text in programs.items():
        (directory / f"{name}.py").write_text(put_right(text, port))
    return [directory / f"{name}.py" for name in programs]


def test_each_addition_belongs_to_a_program() -> None:
    assert {*BEFORE, *AFTER} <= {name for name, _ in snippets("python")}


@pytest.mark.full
def test_programs_in_the_docs_pass_the_type_checker(tmp_path: Path) -> None:
    check_types(complete_programs(), TUTORIAL, tmp_path)


def check_types(texts: dict[str, str], tutorial: Path, tmp_path: Path) -> None:
    programs = write_programs(texts, tmp_path)
    assert len(programs) >= 9
    listings = [step for step in steps(tutorial.read_text()) if isinstance(step, Listing) and step.name.endswith(".py")]
    for listing in listings:
        listing.save(tmp_path)
    programs += {tmp_path / listing.name for listing in listings}
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", *map(str, programs)],
        cwd=ROOT,
        env={**os.environ, "MYPYPATH": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert checked.returncode == 0, checked.stdout + checked.stderr


@pytest.mark.full
async def test_programs_in_the_docs_run_also_after_a_gap(tmp_path: Path) -> None:
    await run_after_a_gap(complete_programs(), tmp_path)


async def run_after_a_gap(texts: dict[str, str], tmp_path: Path) -> None:
    async def run(program: Path, is_endless: bool) -> None:
        process = await asyncio.create_subprocess_exec(
            *(python_for(program), "-u", str(program)),
            cwd=tmp_path,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        assert process.stdout is not None
        if is_endless and await process.stdout.readline():
            process.terminate()
            await process.communicate()
            return
        output, errors = await process.communicate()
        assert process.returncode == 0, f"{program.name}:\n{output.decode()}{errors.decode()}"
        assert not is_endless, f"{program.name} ended and said nothing"

    async with running(tmp_path, count=1, config="[history]\ncount = 3\n") as cluster:
        async with cluster.connect() as bus:
            for number in range(10):
                await bus.publish("chat", f"{number}")
        programs = {
            program: any(each in program.read_text() for each in ENDLESS)
            for program in write_programs(texts, tmp_path, cluster.nodes[0].resp_port)
            if not program.stem.startswith("ai_python")
        }
        async with within(60):
            await asyncio.gather(*(run(program, is_endless) for program, is_endless in programs.items()))


@pytest.mark.parametrize(("name", "text"), [pytest.param(*each, id=each[0]) for each in snippets("toml")])
def test_settings_in_the_docs_are_settings(name: str, text: str, tmp_path: Path) -> None:
    file = tmp_path / "riverbus.toml"
    file.write_text(text)
    config.load(file, environ={}, for_development=True)  # so that a rule may name app 1 without defining it
