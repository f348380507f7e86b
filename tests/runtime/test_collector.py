"""The collector's settings, and what makes them safe: a connection that ends leaves no cycle behind."""

from __future__ import annotations

import asyncio
import gc
import platform
import subprocess
import sys
import weakref
from collections import Counter

import pytest

from riverbus.client.connection import encode_command
from riverbus.core.sessions.session import Session
from riverbus.runtime.clients.ports import sockets_of
from riverbus.runtime.clients.server import ClientConnection
from tests.runtime.clients.serving import serving

SCRIPT = """
import gc
from riverbus.runtime import collector as memory
memory.settle()
counts = [generation["collections"] for generation in gc.get_stats()]
kept = [[] for _ in range(3_000_000)]
after = [generation["collections"] for generation in gc.get_stats()]
assert after[0] - counts[0] > 50, after
assert after[1] - counts[1] > 5, after
assert after[2] == counts[2], after
assert gc.get_freeze_count() > 1000
"""


def test_the_old_generation_is_never_collected_by_itself_and_the_young_are() -> None:
    done = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


BURSTS = """
import resource
from riverbus.runtime import collector
collector.settle()
for _ in range(4):
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    [b"x" * (1 << 20) for _ in range(8)]
assert resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before < 200
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other allocators have their own ways")
def test_the_memory_of_one_burst_serves_the_next_without_page_faults() -> None:
    done = subprocess.run([sys.executable, "-c", BURSTS], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_closed_loop_is_freed_with_its_sockets() -> None:
    loop = asyncio.new_event_loop()
    loop.sockets = sockets_of(loop)  # as through a node's handler of exceptions
    loop.close()
    freed = weakref.ref(loop)
    del loop
    gc.collect()
    assert freed() is None


def living() -> Counter[str]:
    # By type: isinstance asks the object too, and a lazy one of another library may object.
    kinds = map(type, gc.get_objects())
    return Counter(kind.__name__ for kind in kinds if issubclass(kind, ClientConnection | Session))


@pytest.mark.full
@pytest.mark.uvloop
async def test_a_client_that_came_subscribed_and_went_is_freed_without_the_collector() -> None:
    gc.collect()
    gc.disable()
    try:
        async with serving() as server:
            before = living()  # a node has a session for the scripts of other nodes
            client = await server.connect()
            client.writer.write(encode_command(b"HELLO", b"3") + encode_command(b"SUBSCRIBE", b"a", b"b"))
            await server.until(lambda: server.node.registry.fanout.receivers(b"b", 0) == 1)
            assert living() - before == {"ClientConnection": 1, "Session": 1}
            await client.close()
            await server.until(lambda: living() == before)
    finally:
        gc.enable()
