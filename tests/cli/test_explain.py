"""`riverbus explain` against a real node: a message that was delivered, one that was not, and one that never was."""

from __future__ import annotations

import json
import socket
from pathlib import Path

import pytest

from riverbus.runtime.config.units import parse_address
from tests.kit.deadlines import deadline
from tests.kit.processes import node, riverbus

pytestmark = pytest.mark.full


def say(client: socket.socket, text: str, end: bytes) -> bytes:
    """Send lines, and read until the answer ends so."""
    client.sendall(text.encode())
    answer = b""
    while not answer.endswith(end):
        data = client.recv(65_536)
        assert data, answer
        answer += data
    return answer


def test_a_subscriber_learns_where_its_message_went(tmp_path: Path) -> None:
    with node(tmp_path, "--shards", "2") as (url, _):
        place = parse_address(url.removeprefix("redis://"))
        data = ("--data", str(tmp_path))

        def explain(*arguments: str) -> str:
            return riverbus("explain", "chat", *arguments, *data).stdout.decode()

        def ids() -> list[str]:
            return explain().split()

        nothing = riverbus("explain", "chat", *data)
        assert (nothing.stdout, nothing.stderr) == (b"", b"the nodes know no message of this channel\n")
        riverbus("pub", "chat", "early", "--url", url)
        with socket.create_connection((place.host, place.port), timeout=deadline(30)) as billing:
            say(billing, "CLIENT SETNAME billing\r\nSUBSCRIBE chat\r\n", b":1\r\n")
            riverbus("pub", "chat", "heard", "--url", url)
            say(billing, "", b"heard\r\n")
            early, heard = ids()
            told = explain(heard)
            assert f"chat {heard}: delivered to 1 subscriber" in told
            assert "published it" in told
            assert "proposed as entry" in told
            assert "on disk" in told
            assert "node 1  1 at once" in told
            assert "client billing (127.0.0.1:" in explain(early)
            assert "was not subscribed: it subscribed" in explain(early)
        riverbus("pub", "chat", "late", "--url", url)
        late = json.loads(explain(ids()[-1], "--json"))
        assert [(each["who"]["name"], each["what"]) for each in late["missed"]] == [("billing", "gone")]
        following = json.loads(explain("--missing", "billing", "--json"))
        assert [(each["what"], each["count"]) for each in following["portions"]] == [
            ("gone", 1),
            ("at_once", 1),
            ("gone", 1),
        ]
        assert "billing got 1 of 3 messages" in explain("--missing", "billing")
        assert "no client of this name or id has subscribed" in explain("--missing", "nobody")
        assert "no message has this id" in explain("1-1")
        assert b"id must look like" in riverbus("explain", "chat", "first", *data, code=1).stderr
        assert b"the subscriber must be" in riverbus("explain", "chat", "--missing", "", *data, code=1).stderr


def test_a_subscriber_learns_that_a_message_was_of_another_kind(tmp_path: Path) -> None:
    with node(tmp_path, "--shards", "1") as (url, _):
        place = parse_address(url.removeprefix("redis://"))

        def outcomes(subscriber: str) -> list[tuple[str, int]]:
            told = riverbus("explain", "chat", "--missing", subscriber, "--json", "--data", str(tmp_path)).stdout
            return [(each["what"], each["count"]) for each in json.loads(told)["portions"]]

        with (
            socket.create_connection((place.host, place.port), timeout=deadline(30)) as steady,
            socket.create_connection((place.host, place.port), timeout=deadline(30)) as sharded,
            socket.create_connection((place.host, place.port), timeout=deadline(30)) as shop,
        ):
            say(steady, "CLIENT SETNAME steady\r\nSUBSCRIBE chat\r\n", b":1\r\n")
            say(sharded, "CLIENT SETNAME sharded\r\nSSUBSCRIBE chat\r\n", b":1\r\n")
            say(shop, "PUBLISH chat one\r\n", b":1\r\n")
            say(shop, "XADD chat * a 1\r\nPING\r\n", b"PONG\r\n")
            say(shop, "SPUBLISH chat two\r\n", b":1\r\n")
            say(shop, "PUBLISH chat three\r\n", b":1\r\n")
            say(steady, "", b"three\r\n")
            say(sharded, "", b"two\r\n")
            assert outcomes("steady") == [("at_once", 1), ("other_kind", 1), ("at_once", 1)]
            assert outcomes("sharded") == [("other_kind", 1), ("at_once", 1), ("other_kind", 1)]
