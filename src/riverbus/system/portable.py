"""The forms that need nothing of Linux. They are POSIX, except where macOS departs from it."""

from __future__ import annotations

import errno
import functools
import os
import select
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

if sys.platform != "win32":  # the client imports this module, too
    import fcntl
    import resource

_SOCKET_PATH_BYTES_MAX = 103
_INPUT_AGE_GUESS_S = 0.1

# --- files ------------------------------------------------------------------------------------------------------------


def sync(descriptor: int) -> None:
    """Make a file or directory durable. On macOS, fsync alone leaves the data in the drive's cache."""
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            # Network file systems may lack it. After any other error, a second sync could falsely succeed.
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
                raise
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Like `sync`, but may leave out metadata that reading does not need."""
    sync(descriptor)


def advise_sequential(descriptor: int) -> None:
    """A hint that the file will be read in order."""


def advise_unneeded(descriptor: int, size: int) -> None:
    """A hint that the first `size` bytes may leave the page cache. 0 means all."""


@contextmanager
def private_file(content: bytes) -> Iterator[str]:
    """The path of a temporary file that no other user can read."""
    with tempfile.TemporaryDirectory(prefix="riverbus-") as folder:
        path = Path(folder, "file")
        path.write_bytes(content)
        yield str(path)


def open_files() -> int:
    """How many descriptors this process has open. The count may include one for the counting."""
    return len(os.listdir("/dev/fd"))


def allow_open_files(wanted: int) -> None:
    """Raise the limit of open files towards `wanted`. macOS may refuse a number that is below the hard limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    tried = most = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    while soft != resource.RLIM_INFINITY and soft < most:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (tried, hard))
            soft = tried
        except OSError, ValueError:
            most = tried - 1
        tried = (soft + most + 1) // 2


# --- sockets ----------------------------------------------------------------------------------------------------------


@contextmanager
def socket_path(folder: Path, name: str) -> Iterator[str]:
    """A path to `name` in `folder` that is short enough for the address of a Unix socket."""
    if len(os.fsencode(folder / name)) <= _SOCKET_PATH_BYTES_MAX:
        yield str(folder / name)
        return
    with tempfile.TemporaryDirectory(prefix="riverbus-", dir="/tmp") as short:  # TMPDIR may be long itself
        link = Path(short, "folder")
        link.symlink_to(folder.absolute())
        yield str(link / name)


def socket_address(name: str) -> str:
    """The address of a Unix socket. On Linux, @name is an abstract socket, which has no file."""
    return name


def bind_private(unix_socket: socket.socket, path: str) -> None:
    """Bind so that no other user can connect."""
    unix_socket.bind(path)
    os.chmod(path, 0o600)  # in time, because nobody can connect before listen()


def keep_alive(tcp: socket.socket, idle_s: int, interval_s: int, probes: int) -> None:
    if sys.platform == "darwin":
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPALIVE, idle_s)
    else:
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, idle_s)
    tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, interval_s)
    tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, probes)
    tcp.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)


def has_hung_up(descriptor: int) -> bool:
    """True if the peer has closed or reset this TCP connection, even if some of its data is still unread."""
    poll = select.poll()
    poll.register(descriptor, getattr(select, "POLLRDHUP", select.POLLHUP))
    return bool(poll.poll(0))


def input_age_s(descriptor: int) -> float:
    """Returns how long ago the last data arrived on this TCP connection, read or not, or infinity if none has.

    Only Linux records that. Elsewhere the result is a guess that suits a connection which was just accepted.
    """
    return _INPUT_AGE_GUESS_S


def cork(tcp: socket.socket) -> None:
    """A hint to hold partial packets back, for 200 ms at most. TCP_NOPUSH of macOS has no such bound."""


def suspend_listening(listening: socket.socket) -> bool:
    """Makes a listening socket refuse connections but keep its port. Returns False if the system cannot do that.

    To resume, set SO_REUSEADDR and call `listen`. Raises OSError.
    """
    return False


# --- processes and the machine ----------------------------------------------------------------------------------------


def parent_death_hook() -> Callable[[], None]:
    """A `preexec_fn` that has the child killed when this process ends, however it ends.

    A shell in the child's own process group waits for the end of a pipe from this process, and kills that group.
    """
    lifeline = _lifeline()
    files = [(os.POSIX_SPAWN_DUP2, lifeline, number) for number in (0, 1, 2)]  # it must not hold the child's output

    def hook() -> None:
        if os.getpgrp() != os.getpid():
            os.setpgid(0, 0)
        os.posix_spawn("/bin/sh", ["sh", "-c", "trap '' HUP; read line; kill -s KILL 0"], {}, file_actions=files)

    return hook


@functools.cache
def _lifeline() -> int:
    return os.pipe()[0]  # the other end stays open for as long as this process runs


def peak_resident_bytes() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def resident_bytes() -> int:
    """The memory that this process takes. POSIX reports only the peak."""
    return peak_resident_bytes()


def return_freed_blocks(least_bytes: int, kept_bytes: int) -> None:
    """Has malloc give freed blocks of `least_bytes` or more back to the system, and keep `kept_bytes` of the rest."""


def merge_freed_blocks() -> None:
    """Has malloc merge each small block with its neighbours when it is freed, and not all of them at a later time."""


def memory_limit() -> int | None:
    """The limit of this process' container or service, if it has one."""
    return None


def usable_cores() -> int:
    """How many cores this process can keep busy, within the limit of its container or service."""
    return os.cpu_count() or 1


def processor_ticks() -> tuple[int, int, int]:
    """The ticks of all processors: total, idle and stolen. Zeros if unknown."""
    return 0, 0, 0


def thread_waited_s(native_id: int) -> float:
    """For how long a thread has waited for a processor, in all. 0 if unknown."""
    return 0.0


def is_thread_asleep(native_id: int) -> bool:
    """Whether a thread is known to wait in a system call."""
    return False


def counts_suspension(loop: object) -> bool:
    """Whether an event loop's clock runs on while the machine is suspended. libuv's does on macOS."""
    return sys.platform == "darwin" and type(loop).__module__.startswith("uvloop")


def uptime_s() -> float:
    """Returns the seconds of a monotonic clock that, on Linux and macOS, runs on while the machine is suspended."""
    if sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC_RAW)
    return time.monotonic()


def suspended_s() -> float:
    """For how long the machine was suspended since it started. 0 if unknown."""
    if sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC_RAW) - time.clock_gettime(time.CLOCK_UPTIME_RAW)
    return 0.0
