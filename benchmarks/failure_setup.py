"""The production setup of the benchmarks of failures: the files that `riverbus init` writes for a cluster on loopback.

Riverbus runs from these files. A peer's servers use the nodes' ports and certificates, so that the generated HAProxy
configuration fits every system.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from benchmarks.harness import START_SECONDS_MAX, BenchmarkError, free_ports, scratch_directory
from benchmarks.peers import TREE, TlsListener
from riverbus.runtime.provision.files import read_layout
from riverbus.runtime.provision.layout import Member

# An installed Riverbus has cached bytecode, without which a node needs several more seconds to start.
_BYTECODE = ("PYTHONDONTWRITEBYTECODE=", f"PYTHONPYCACHEPREFIX={TREE / 'build/bytecode'}")
RIVERBUS = ("env", *_BYTECODE, sys.executable, "-m", "riverbus.cli")
_HOST = "127.0.0.1"
_NODES = 3
_PORTS_OF_EACH = 5


@dataclass(frozen=True, slots=True)
class Setup:
    directory: Path
    nodes: list[Member]
    edges: list[Member]

    @property
    def ca(self) -> Path:
        return self.directory / "client/ca.pem"

    def credential(self, name: str) -> str:
        return (self.directory / "client" / name).read_text().strip()

    def config_of(self, member: Member) -> Path:
        return self.directory / member.folder / "riverbus.toml"

    def listener_of(self, member: Member) -> TlsListener:
        stem = self.directory / member.folder / member.kind
        port, internal_port = member.ports["http"], member.ports["admin"]
        return TlsListener(port, internal_port, stem.with_suffix(".pem"), stem.with_suffix(".key"), self.ca)

    @property
    def listeners(self) -> list[TlsListener]:
        return [self.listener_of(node) for node in self.nodes]


@contextmanager
def generated_setup(edges: int = 0) -> Iterator[Setup]:
    """Runs `riverbus init` as the production guide does, for three nodes behind a proxy."""
    with scratch_directory() as directory:
        base = free_ports(_PORTS_OF_EACH * (_NODES + edges))
        command = [*RIVERBUS, "init", *[_HOST] * _NODES, *["--edge", _HOST] * edges, "--proxy", _HOST]
        command += ["--dir", str(directory), "--base-port", str(base)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=START_SECONDS_MAX, check=False)
        if done.returncode != 0:
            raise BenchmarkError(f"riverbus init: {done.stderr.strip()[-300:]}")
        layout = read_layout(directory)
        yield Setup(directory, layout.members, layout.edges)
