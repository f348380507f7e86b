"""Runs a scenario: a script that drives one of other people's programs, and gets the addresses as JSON.

It writes numbers until its input ends, and prints `acknowledged N` for each. Then it prints `found` and the numbers
that it finds in each place, and makes its own checks.
"""

import asyncio
import json
import os
import signal
from contextlib import asynccontextmanager
from pathlib import Path

from tests.kit.js import install_scripts
from tests.kit.launcher import die_with_parent
from tests.kit.waiting import until

HERE = Path(__file__).parent
CLIENTS = HERE.parents[1] / ".venv-clients"
NODE, QUEUES_PYTHON, ASYNQ = CLIENTS / "programs", CLIENTS / "queues/bin/python", CLIENTS / "asynq"
PATIENCE_S = 150
WRITES = 8  # of each program, between two events


def node_script(name, installed=NODE):
    """Installs all scripts, and returns the command that runs this one."""
    install_scripts(HERE / "node", installed)
    return "node", installed / name


class Scenario:
    def __init__(self, process, output):
        self.process, self.output = process, output

    def printed(self, word):
        lines = self.output.read_text().split("\n")[:-1]
        return [json.loads(line.removeprefix(word)) for line in lines if line.startswith(word)]

    async def progress(self):
        """Waits for more acknowledgements. One that has ended fails its own test only."""
        wanted = len(self.printed("acknowledged")) + WRITES
        await until(
            lambda: self.process.returncode is not None or len(self.printed("acknowledged")) >= wanted,
            f"progress in {self.output}",
            PATIENCE_S,
        )


@asynccontextmanager
async def started(command, name, given, path):
    with (path / f"{name}.log").open("ab") as output:
        process = await asyncio.create_subprocess_exec(
            *(*command, json.dumps(given | {"name": name})),
            stdin=asyncio.subprocess.PIPE,
            stdout=output,
            stderr=output,
            # Unbuffered, Python writes each part of a `print` by itself, and a worker's log line can come between.
            env=os.environ | {"PYTHONUNBUFFERED": ""},
            process_group=0,  # with its workers
            preexec_fn=die_with_parent,
        )
    scenario = Scenario(process, Path(output.name))
    try:
        yield scenario
    finally:
        if process.returncode is None:
            os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
            print(f"--- {name} did not end ---\n{scenario.output.read_text()[-2000:]}")
