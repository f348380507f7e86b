"""The HAProxy that stands in front of every system during a silent failure: the configuration of `riverbus init`."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from benchmarks.harness import BenchmarkError, child, find_program, free_ports, scratch_directory, wait_until
from benchmarks.peers import is_healthy
from riverbus.runtime.provision.layout import USUAL_PORTS, Member
from riverbus.runtime.provision.proxy import haproxy_config


def config(port: int, server_ports: Sequence[int], check_path: str) -> str:
    """Returns the configuration for plain HTTP on loopback. Only the path of the health check depends on the system."""
    members = [
        Member(number, "127.0.0.1", "127.0.0.1", USUAL_PORTS | {"http": server_port})
        for number, server_port in enumerate(server_ports, start=1)
    ]
    text = haproxy_config(members)
    edits = {
        r"(?s)^listen redis\n.*": "",
        r"^ +(user|group|log|log-format) .*\n": "",
        r"bind :443 .*": f"bind 127.0.0.1:{port}",
        r" verify required ca-file \S+": "",
        r"(?<=default-server) ssl\b": "",
        r"(?<=option httpchk GET )\S+": check_path,
    }
    for pattern, replacement in edits.items():
        text, count = re.subn(pattern, replacement, text, flags=re.MULTILINE)
        if not count:
            raise BenchmarkError(f"the HAProxy configuration of `riverbus init` no longer matches {pattern}")
    return text


@contextmanager
def haproxy(server_ports: Sequence[int], check_path: str) -> Iterator[int]:
    """Yields the port of a proxy for these servers."""
    with scratch_directory() as directory:
        port, file, log = free_ports(1), directory / "haproxy.cfg", directory / "log"
        file.write_text(config(port, server_ports, check_path))
        with child([find_program("haproxy", "apt-get install haproxy"), "-db", "-f", str(file)], log) as process:
            wait_until(partial(is_healthy, port, check_path), "haproxy", process, log)
            yield port
