"""The three servers of history.py behind one interface. Each is one process, which can be killed and started again."""

from __future__ import annotations

import json
import os
import signal
import socket
import time
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from io import BufferedRWPair
from pathlib import Path

from benchmarks.harness import BenchmarkError, child, find_program, free_ports
from benchmarks.peers import REDIS, THIS, nats_call, resp_call

JETSTREAM = "JetStream, file store"
PAYLOAD_BYTES = 200
PATIENCE_S = 900.0

Batch = list[tuple[bytes, list[bytes]]]  # streams, each with consecutive payloads


class Store(ABC):
    name: str

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.data, self.port = directory / "data", free_ports(4)
        self.data.mkdir(mode=0o700)
        self._stack = stack
        self.stored = 0  # messages
        self.late = 0  # messages that were not confirmed within the deadline of a command
        self.stored_before = 0  # the last `load`

    @abstractmethod
    def command(self) -> list[str]: ...

    @abstractmethod
    def is_serving(self) -> bool:
        """Does it answer, with all that was stored?"""

    @abstractmethod
    def encode(self, batch: Batch) -> bytes: ...

    @abstractmethod
    def await_batch(self, wire: BufferedRWPair, count: int) -> None: ...

    @abstractmethod
    def read_last(self, wire: BufferedRWPair, stream: bytes, count: int) -> list[bytes]:
        """The payloads, the oldest first."""

    @contextmanager
    def connect(self) -> Iterator[BufferedRWPair]:
        with socket.create_connection(("127.0.0.1", self.port), PATIENCE_S) as link, link.makefile("rwb") as wire:
            link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            yield wire

    def start(self) -> float:
        """Returns the seconds until it serves."""
        began, log = time.monotonic(), self.data.with_name("log")
        self.process = self._stack.enter_context(child(self.command(), log))
        self._stack.callback(self.process.kill)
        while time.monotonic() - began < PATIENCE_S and self.process.poll() is None:
            with suppress(OSError):
                if self.is_serving():
                    return time.monotonic() - began
            time.sleep(0.02)
        raise BenchmarkError(f"{self.name} did not start: {log.read_text(errors='replace')[-300:]}")

    def kill(self) -> None:
        os.killpg(self.process.pid, signal.SIGKILL)  # its own group: Redis may have forked
        self.process.wait()

    def load(self, batches: Iterable[Batch]) -> None:
        """Two batches are in flight."""
        self.stored_before, awaited = self.stored, 0
        with self.connect() as wire:
            for batch in batches:
                _send(wire, self.encode(batch))
                if awaited:
                    self.await_batch(wire, awaited)
                awaited = sum(len(payloads) for _, payloads in batch)
                self.stored += awaited
            self.await_batch(wire, awaited)

    def resident_bytes(self) -> int:
        return int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def files(self, folder: str = "") -> dict[Path, int]:
        """With the space that each takes."""
        found = {}
        for path in (Path(root, name) for root, _, names in os.walk(self.data / folder) for name in names):
            with suppress(FileNotFoundError):
                found[path] = path.stat().st_blocks * 512
        return found

    def uncache(self) -> None:
        """Takes its files out of the page cache."""
        for path in filter(Path.is_file, self.files()):
            with suppress(FileNotFoundError), path.open("rb") as file:
                os.fdatasync(file)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _send(wire: BufferedRWPair, data: bytes) -> None:
    wire.write(data)
    wire.flush()


class Redis(Store):
    name = REDIS
    _last = b"none", b""  # the last message that was sent, with its stream

    def command(self) -> list[str]:
        options = ["--bind", "127.0.0.1", "--save", "", "--appendonly", "yes", "--dir", str(self.data)]
        return [find_program(REDIS, "apt-get install redis-server"), "--port", str(self.port), *options]

    def is_serving(self) -> bool:
        stream, payload = self._last
        if not resp_call(self.port, "XLEN", stream.decode()).startswith(":"):
            return False
        with self.connect() as wire:
            return b"".join(self.read_last(wire, stream, 1)) == payload

    def encode(self, batch: Batch) -> bytes:
        self._last = batch[-1][0], batch[-1][1][-1]
        parts = []
        for stream, payloads in batch:
            head = b"*5\r\n$4\r\nXADD\r\n$%d\r\n%s\r\n$1\r\n*\r\n$1\r\nd\r\n$%d\r\n" % (
                len(stream),
                stream,
                PAYLOAD_BYTES,
            )
            parts += head, (b"\r\n" + head).join(payloads), b"\r\n"
        return b"".join(parts)

    def await_batch(self, wire: BufferedRWPair, count: int) -> None:
        for _ in range(count):
            if (line := wire.readline()).startswith(b"$"):
                wire.readline()
            elif line.startswith(b"-UNKNOWN"):  # a node alone still applies it
                self.late += 1
            else:
                raise BenchmarkError(f"{self.name} answers XADD with {line!r}")

    def read_last(self, wire: BufferedRWPair, stream: bytes, count: int) -> list[bytes]:
        _send(wire, b"XREVRANGE %s + - COUNT %d\r\n" % (stream, count))
        if not (line := wire.readline()).startswith(b"*"):
            raise BenchmarkError(f"{self.name} answers XREVRANGE with {line!r}")
        payloads = []
        for _ in range(int(line[1:])):
            *_, size = [wire.readline() for _ in range(7)]  # the entry's id and its field
            payloads.append(wire.read(int(size[1:]) + 2)[:-2])
        return payloads[::-1]


class Riverbus(Redis):
    name = "Riverbus"

    def command(self) -> list[str]:
        command = THIS.command("serve", "--data", str(self.data))
        for offset, flag in enumerate(("--resp", "--http", "--admin", "--peer")):
            command += [flag, f"127.0.0.1:{self.port + offset}"]
        return command


class JetStream(Store):
    """One stream, with a subject for each of the others' streams. Only the last publish of a batch is acknowledged."""

    name = JETSTREAM

    def command(self) -> list[str]:
        options = ["--addr", "127.0.0.1", "--port", str(self.port), "--jetstream", "--store_dir", str(self.data)]
        return [find_program("nats-server", "make peers"), *options]

    def is_serving(self) -> bool:
        stream = {"name": "ALL", "subjects": ["s.>"], "storage": "file", "allow_direct": True}
        call, body = ("INFO", {}) if self.stored else ("CREATE", stream)
        state = nats_call(self.port, f"$JS.API.STREAM.{call}.ALL", body).get("state")
        if state is not None and state["messages"] != self.stored:
            raise BenchmarkError(f"JetStream has {state['messages']} of {self.stored} messages")
        return state is not None

    @contextmanager
    def connect(self) -> Iterator[BufferedRWPair]:
        with super().connect() as wire:
            _send(wire, b'CONNECT {"verbose":false,"headers":true,"protocol":1}\r\nSUB inbox 1\r\n')
            yield wire

    def encode(self, batch: Batch) -> bytes:
        parts = []
        *rest, (last, [*others, payload]) = batch
        for stream, payloads in [*rest, (last, others)] if others else rest:
            head = b"PUB s.%s %d\r\n" % (stream, PAYLOAD_BYTES)
            parts += head, (b"\r\n" + head).join(payloads), b"\r\n"
        return b"".join(parts) + b"PUB s.%s inbox %d\r\n%s\r\n" % (last, PAYLOAD_BYTES, payload)

    def _receive(self, wire: BufferedRWPair) -> bytes:
        while (words := wire.readline().split()) and words[0] != b"-ERR":
            if words[0] == b"PING":
                _send(wire, b"PONG\r\n")
            elif words[0] in (b"MSG", b"HMSG"):
                return wire.read(int(words[-1]) + 2)[int(words[-2]) if words[0] == b"HMSG" else 0 : -2]
        raise BenchmarkError(f"NATS has hung up: {words}")

    def await_batch(self, wire: BufferedRWPair, count: int) -> None:
        if json.loads(answer := self._receive(wire) or b"{}").get("seq") != self.stored:
            raise BenchmarkError(f"JetStream answers message {self.stored} with {answer!r}")

    def read_last(self, wire: BufferedRWPair, stream: bytes, count: int) -> list[bytes]:
        """It can't read backwards. So it is told where to begin: the messages are those of the last load."""
        body = json.dumps({"seq": self.stored_before + 1, "next_by_subj": f"s.{stream.decode()}", "batch": count})
        _send(wire, b"PUB $JS.API.DIRECT.GET.ALL inbox %d\r\n%s\r\n" % (len(body), body.encode()))
        return list(iter(lambda: self._receive(wire), b""))
