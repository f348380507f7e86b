"""The forms for Linux. portable.py says what each function does."""

from __future__ import annotations

import math
import os
import signal
import socket
import struct
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from riverbus.system import cgroups

assert sys.platform == "linux"

_PR_SET_PDEATHSIG = 1
_TCP_INFO = struct.Struct("=52xI96xI")  # tcpi_last_data_recv and tcpi_data_segs_in
_M_MXFAST, _M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = 1, -1, -3

# --- files ------------------------------------------------------------------------------------------------------------


def sync_data(descriptor: int) -> None:
    os.fdatasync(descriptor)


def advise_sequential(descriptor: int) -> None:
    os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_SEQUENTIAL)


def advise_unneeded(descriptor: int, size: int) -> None:
    os.posix_fadvise(descriptor, 0, size, os.POSIX_FADV_DONTNEED)


@contextmanager
def private_file(content: bytes) -> Iterator[str]:
    with open(os.memfd_create("private"), "wb") if hasattr(os, "memfd_create") else tempfile.TemporaryFile() as file:
        file.write(content)
        file.flush()
        yield f"/proc/self/fd/{file.fileno()}"


def open_files() -> int:
    """Newer kernels give the number as the size of the directory."""
    return os.stat("/proc/self/fd").st_size or len(os.listdir("/proc/self/fd"))


# --- sockets ----------------------------------------------------------------------------------------------------------


@contextmanager
def socket_path(folder: Path, name: str) -> Iterator[str]:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{descriptor}/{name}"
    finally:
        os.close(descriptor)


def socket_address(name: str) -> str:
    return "\0" + name[1:] if name.startswith("@") else name


def bind_private(unix_socket: socket.socket, path: str) -> None:
    os.fchmod(unix_socket.fileno(), 0o600)
    unix_socket.bind(path)


def input_age_s(descriptor: int) -> float:
    tcp = socket.socket(fileno=descriptor)
    try:
        info = tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    except OSError:  # a Unix socket
        return math.inf
    finally:
        tcp.detach()
    age_ms, segments = _TCP_INFO.unpack(info.ljust(_TCP_INFO.size, b"\xff"))  # an old kernel counts no segments
    return age_ms / 1000 if segments else math.inf


def cork(tcp: socket.socket) -> None:
    tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)


def suspend_listening(listening: socket.socket) -> bool:
    address = listening.getsockname()
    listening.shutdown(socket.SHUT_RD)
    with suppress(OSError):  # the socket is still bound, unless the system chose its port
        listening.bind(address)
    listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)  # or another program could bind the port
    return True


# --- processes and the machine ----------------------------------------------------------------------------------------


def parent_death_hook() -> Callable[[], None]:
    import ctypes  # few processes need it

    parent, prctl = os.getpid(), ctypes.CDLL(None).prctl  # nothing may be loaded between fork and exec

    def hook() -> None:
        prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != parent:
            os._exit(1)  # the parent died before prctl

    return hook


def resident_bytes() -> int:
    with suppress(OSError):
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    return 0


def return_freed_blocks(least_bytes: int, kept_bytes: int) -> None:
    _set_malloc_option(_M_MMAP_THRESHOLD, least_bytes)
    _set_malloc_option(_M_TRIM_THRESHOLD, kept_bytes)


def merge_freed_blocks() -> None:
    _set_malloc_option(_M_MXFAST, 0)


def _set_malloc_option(option: int, value: int) -> None:
    import ctypes  # only servers need it

    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:  # musl has none, and needs none
        mallopt(option, value)


def memory_limit() -> int | None:
    return cgroups.memory_limit()


def usable_cores() -> int:
    allowed = len(os.sched_getaffinity(0))
    return max(1, min(allowed, int(cgroups.processor_limit() or allowed)))


def processor_ticks() -> tuple[int, int, int]:
    with suppress(OSError, ValueError):
        with open("/proc/stat", "rb") as file:
            ticks = [int(field) for field in file.readline().split()[1:9]]
        return sum(ticks), ticks[3] + ticks[4], ticks[7]
    return 0, 0, 0


def thread_waited_s(native_id: int) -> float:
    with suppress(OSError, IndexError):
        return int(Path(f"/proc/self/task/{native_id}/schedstat").read_text().split()[1]) / 1e9
    return 0.0


def is_thread_asleep(native_id: int) -> bool:
    with suppress(OSError, IndexError):
        return Path(f"/proc/self/task/{native_id}/stat").read_text().rpartition(")")[2].split()[0] in ("S", "D")
    return False


def uptime_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def suspended_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME) - time.clock_gettime(time.CLOCK_MONOTONIC)
