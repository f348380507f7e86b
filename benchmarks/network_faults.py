"""Drops a server's packets, inside a private network namespace so that the machine's own network never changes."""

from __future__ import annotations

import ctypes
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.harness import BenchmarkError, find_program, separate_groups

_CLONE_NEWNET = 0x40000000
_NAMESPACE = Path("/proc/thread-self/ns/net")
_private: set[int] = set()  # the inodes of the namespaces that `private_network` has created


@contextmanager
def private_network() -> Iterator[None]:
    """Moves this thread, and the processes that it starts, to a new loopback network. Requires root.

    The kernel deletes the namespace and its packet filter when the last of these processes has ended.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    with _NAMESPACE.open("rb") as original:
        if libc.unshare(_CLONE_NEWNET) != 0:
            reason = os.strerror(ctypes.get_errno())
            raise BenchmarkError(f"dropping packets needs a network namespace, which only root can create: {reason}")
        inode = _NAMESPACE.stat().st_ino
        _private.add(inode)
        try:
            _run("ip", "iproute2", "link set lo up")
            with separate_groups():
                yield
        finally:
            _private.remove(inode)
            if libc.setns(original.fileno(), _CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), "could not leave the private network")


def drop_packets(pid: int) -> None:
    """Discards every packet that this process sends, and all further packets of the same connections.

    The filter recognizes the process by its group ID. Packets are discarded on arrival, so the sender sees no error.
    """
    if _NAMESPACE.stat().st_ino not in _private:
        raise BenchmarkError("packets may be dropped only inside private_network()")
    group = Path(f"/proc/{pid}").stat().st_gid
    _run("iptables", "iptables", f"-A OUTPUT -m owner --gid-owner {group} -j CONNMARK --set-mark 1")
    _run("iptables", "iptables", "-A INPUT -m connmark --mark 1 -j DROP")


def _run(program: str, package: str, arguments: str) -> None:
    command = [find_program(program, f"apt-get install {package}"), *arguments.split()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    if done.returncode != 0:
        raise BenchmarkError(f"{program} {arguments}: {done.stderr.strip()}")
