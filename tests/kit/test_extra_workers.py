"""The extra workers run only the files that suit them, and every test runs once."""

import csv
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.kit.deadlines import deadline

SAMPLE = """
import os, pytest

@pytest.mark.parametrize("number", range(3))
def test_report(number, request, worker_id):
    with open("ran", "a") as file:
        print(request.node.nodeid, worker_id, os.getpriority(os.PRIO_PROCESS, 0), file=file)
"""
COSTS = {  # seconds, CPU seconds and processes
    "sim/test_pure.py": "1.0,1.0,0",
    "core/test_pure.py": "1.0,0.1,0",
    "sim/test_real.py": "1.0,1.0,2",
    "faults/test_real.py": "1.0,0.5,0",
    "faults/test_waiting.py": "1.0,0.2,2",
}
UNRECORDED = "sim/test_new.py"


@pytest.mark.full
def test_the_extra_workers_run_only_the_files_that_the_records_allow(tmp_path):
    names = [f"tests/{name}" for name in (*COSTS, UNRECORDED)]
    for name in names:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(SAMPLE)
    rows = [f"tests/{name},{cost}\n" for name, cost in COSTS.items()]
    (tmp_path / "costs.csv").write_text("".join(["file,seconds,cpu_seconds,processes\n", *rows]))

    options = "-n3", "--dist=loadfile", "--no-loadscope-reorder", "--slowest-first=costs.csv", "--extra-workers"
    outputs = f"--rootdir={tmp_path}", "--file-durations=new.csv"
    command = [sys.executable, "-m", "pytest", "-p", "tests.kit.plugin", "--import-mode=importlib", *options]
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])}
    subprocess.run([*command, *outputs], cwd=tmp_path, env=environment, check=True, timeout=deadline(60))

    ran = [line.split() for line in (tmp_path / "ran").read_text().splitlines()]
    assert sorted(test for test, *_ in ran) == sorted(f"{name}::test_report[{at}]" for name in names for at in range(3))
    ours = os.getpriority(os.PRIO_PROCESS, 0)
    in_background = {test.partition("::")[0] for test, _, niceness in ran if int(niceness) > ours}
    assert in_background
    assert in_background <= {"tests/sim/test_pure.py", "tests/core/test_pure.py"}
    assert {test.partition("::")[0] for test, worker, _ in ran if worker == "gw1"} == {"tests/faults/test_waiting.py"}
    with (tmp_path / "new.csv").open() as file:
        assert {row["processes"] for row in csv.DictReader(file)} == {"0"}, "new records keep the files eligible"
