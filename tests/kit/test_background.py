"""The background worker runs only the files that ignore real time, and every test runs once."""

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
def test_report(number, request):
    with open("ran", "a") as file:
        print(request.node.nodeid, os.getpriority(os.PRIO_PROCESS, 0), file=file)
"""
PROCESSES = {"sim/test_pure.py": 0, "core/test_pure.py": 0, "sim/test_real.py": 2, "faults/test_real.py": 0}
UNRECORDED = "sim/test_new.py"


@pytest.mark.full
def test_only_recorded_files_without_processes_run_at_a_low_priority(tmp_path):
    names = [f"tests/{name}" for name in (*PROCESSES, UNRECORDED)]
    for name in names:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(SAMPLE)
    rows = [f"tests/{name},1.0,1.0,{count}\n" for name, count in PROCESSES.items()]
    (tmp_path / "costs.csv").write_text("".join(["file,seconds,cpu_seconds,processes\n", *rows]))

    options = "-n2", "--dist=loadfile", "--no-loadscope-reorder", "--slowest-first=costs.csv", "--background-worker"
    outputs = f"--rootdir={tmp_path}", "--file-durations=new.csv"
    command = [sys.executable, "-m", "pytest", "-p", "tests.kit.plugin", "--import-mode=importlib", *options]
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])}
    subprocess.run([*command, *outputs], cwd=tmp_path, env=environment, check=True, timeout=deadline(60))

    ran = [line.split() for line in (tmp_path / "ran").read_text().splitlines()]
    assert sorted(test for test, _ in ran) == sorted(f"{name}::test_report[{at}]" for name in names for at in range(3))
    ours = os.getpriority(os.PRIO_PROCESS, 0)
    in_background = {test.partition("::")[0] for test, niceness in ran if int(niceness) > ours}
    assert in_background
    assert in_background <= {"tests/sim/test_pure.py", "tests/core/test_pure.py"}
    with (tmp_path / "new.csv").open() as file:
        assert {row["processes"] for row in csv.DictReader(file)} == {"0"}, "new records keep the files eligible"
