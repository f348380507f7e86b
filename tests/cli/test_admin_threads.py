"""Commands ask several nodes at once, each in a thread."""

import subprocess
import sys

from tests.kit.deadlines import deadline

# It needs a new process, in which nothing has decoded a status yet.
PROGRAM = """
import sys
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

from riverbus.cli.admin_client import shaped
from riverbus.core.model.status import Status

def decode(node):
    barrier.wait()
    sum(step for step in range(node * 5000))  # so the threads arrive one after the other
    return shaped({"node": node, "backup": {}}, Status).node

sys.setswitchinterval(1e-6)
barrier = Barrier(16)
with ThreadPoolExecutor(16) as threads:
    print(list(threads.map(decode, range(16))))
"""


def test_threads_can_decode_the_first_answers_at_once():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=deadline(60))
    assert (done.returncode, done.stdout) == (0, f"{list(range(16))}\n")
