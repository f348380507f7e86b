"""Commands ask several nodes at once, each in a thread."""

import subprocess
import sys

from tests.kit.deadlines import deadline

# An annotation lets a second thread in while the first one analyses the type. A crash must not end pytest.
PROGRAM = """
from threading import Thread

from msgspec import Struct

from riverbus.cli.admin_client import shaped

class Inner(Struct):
    number: "let_other_in()"

class Outer(Struct):
    inner: Inner

def let_other_in():
    other.start()
    other.join(0.2)
    return int

def decode():
    numbers.append(shaped({"inner": {"number": 7}}, Outer).inner.number)

numbers = []
other = Thread(target=decode)
decode()
other.join()
print(numbers)
"""


def test_threads_can_decode_the_first_answers_at_once():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=deadline(60))
    assert (done.returncode, done.stdout) == (0, "[7, 7]\n")
