"""`riverbus conformance`: its exit codes, and what it says of a server that answers wrongly, or not at all."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.kit.processes import node, riverbus

pytestmark = pytest.mark.full


@contextmanager
def server(answer: bytes) -> Iterator[str]:
    """Says the same to whatever is asked."""

    def serve() -> None:
        while True:
            try:
                connection, _ = listening.accept()
            except OSError:
                return
            with connection:
                while connection.recv(65_536):
                    connection.sendall(answer)

    with socket.create_server(("127.0.0.1", 0)) as listening:
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield f"redis://127.0.0.1:{listening.getsockname()[1]}"
        finally:
            listening.shutdown(socket.SHUT_RDWR)
            thread.join()


def test_what_holds_is_listed_and_nothing_is_left_behind(tmp_path: Path) -> None:
    with node(tmp_path / "data") as (url, _):
        lines = riverbus("conformance", url, "--only", "consumer groups", "--only", "a message", "--json").stdout
        results = [json.loads(line) for line in lines.splitlines()]
        assert len(results) > 10
        assert {result["verdict"] for result in results} == {"holds"}
        assert riverbus("channels", "--url", url).stdout == b""
        assert b"\tkeyspace events\t" in riverbus("conformance", url, "--only", "keyspace events").stdout
        strict = riverbus("conformance", url, "--only", "nothing of this name", code=2)
        assert b"--only must match the group or the name of a check" in strict.stderr


def test_a_wrong_answer_is_shown_and_is_a_failure() -> None:
    with server(b"+PONG\r\n") as url:
        said = riverbus("conformance", url, "--only", "ping", code=1)
    assert said.stdout.startswith(
        b'differs\tconnection\tping\tthe server must answer ["PONG", "hello"], got ["PONG", "PONG"]\n'
    )
    assert b"differs" in said.stderr


def test_a_server_that_cannot_be_asked_is_no_failed_check() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
    for url in (f"redis://127.0.0.1:{port}", f"http://127.0.0.1:{port}", "http://a:b@host/c", "kafka://127.0.0.1"):
        assert riverbus("conformance", url, code=2).stdout == b""
    with server(b"-NOAUTH Authentication required.\r\n") as url:
        assert b"NOAUTH" in riverbus("conformance", url, code=2).stderr
