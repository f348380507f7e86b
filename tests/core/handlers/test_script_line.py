"""Scripts wait for other nodes before they are in line, where one runs at a time."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from riverbus.commands import GetString
from riverbus.messages import NotAccepted, Reply
from tests.core.fakes import FakeClient, FakeNode, error_text
from tests.core.handlers.test_scripts import call, with_scripts


def read(keys: Any, arguments: Any) -> Generator[Any, Any, Reply]:
    return (yield GetString(keys[0]))


def test_a_script_whose_shard_can_t_be_read_yet_holds_up_no_other(node: FakeNode, client: FakeClient) -> None:
    with_scripts(node, read=read)
    node.connect().send(call("read", b"key"))
    assert not node.registry.script_scheduler.interpreter.callers
    assert client.do(call("read", b"other")) is None


def test_without_a_majority_a_script_is_refused_as_soon_as_a_write(node: FakeNode, client: FakeClient) -> None:
    with_scripts(node, read=read)
    node.refusal = NotAccepted("no majority")
    assert error_text(client.do(call("read", b"key"))) == "CLUSTERDOWN no majority"
