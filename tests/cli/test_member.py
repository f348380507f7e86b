"""What an operator can't have is refused with the reason and the right command, and changes nothing."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from riverbus.cli.admin_client import ask
from riverbus.cli.main import app
from riverbus.core.model.membership import peer_of
from riverbus.messages.refusals import Cause
from tests.kit.deadlines import deadline
from tests.kit.processes import DEADLINE_S, node

MEMBER = {"node": 3, "name": "3", "wants": "voter", "votes_in": 1, "learns_in": 0, "leads": [], "is_to_lead": []}
MEMBER |= {"is_linked": True, "is_drained": False, "is_away": False}
MEMBER |= {"address": "", "client_address": "", "release": "", "trouble": ""}
MEMBERSHIP = {"version": 1, "shards": 1, "shards_done": 1, "refused": "", "is_removed": False, "lacks": []}


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Of a node that runs alone."""
    path = tmp_path_factory.mktemp("alone") / "data"
    with node(path):
        until = time.monotonic() + deadline(DEADLINE_S)
        while not ask(path, "/members")[1]["members"][0]["release"]:  # a node enters itself in the list
            assert time.monotonic() < until
        yield path


def facts(data: Path) -> tuple[Any, Any]:
    return ask(data, "/members"), ask(data, "/upgrade")


@pytest.mark.full
@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        ("member add", 2, "must be given, as in: riverbus member add 4"),
        ("member add four", 2, "a node must be a number, got 'four'; list the nodes like this: 2 3"),
        ("member remove 1,x", 2, "a node must be a number, got 'x'"),
        ("member remove 2.1", 2, "this names a disk of node 2: use 2"),
        ("drain 1 --wait 1s --admin 127.0.0.1", 2, "must be HOST:PORT, got '127.0.0.1'"),
        ("drain all", 2, "a node must be a number, got 'all'"),
        ("drain 1,2", 2, "must be given exactly one node, got '1,2'"),
        ("upgrade finalize --without two", 2, "a node must be a number, got 'two'"),
        ("member add 4294967296", 1, "a node's number must be from 1 to 4294967295"),
        ("member add 4 --wait soon", 2, "--wait"),
        ("member ad 4", 2, "'ad' is not one of 'list', 'add'"),
        ("member list 1", 2, "must have no further arguments, got ['1']"),
        ("member remove 1", 1, "node 1 is the last voter: add another node first, with `riverbus member add`"),
        ("member remove 1 9", 1, "node 1 is the last voter"),
        ("member remove 9", 1, "there is no node 9: the cluster has 1"),
        ("member replace 1", 1, "node 1 is reachable, so its disk is not lost: stop the node first"),
        ("member promote 9", 1, "there is no node 9: the cluster has 1"),
        ("member demote 1", 1, "node 1 is the last voter"),
        ("member demote 1 --learner", 2, "--learner must come with add, got demote"),
        ("drain 1", 1, "node 1 is the last node that can be a leader: add another node first"),
        ("transfer 8 1", 1, "there is no shard 8: the cluster has only 0"),
        ("transfer 0 9", 1, "there is no node 9"),
        ("transfer 0 first", 2, "must be a number or auto, got 'first'"),
        ("upgrade finalize --without 9", 1, "there is no node 9"),
        ("upgrade status --without 1", 2, "--without must come with finalize"),
    ],
)
def test_a_wrong_command_says_why_and_changes_nothing(words: str, code: int, said: str, data: Path) -> None:
    before = facts(data)
    done = CliRunner().invoke(app, [*words.split(), "--data", str(data)])
    text = " ".join(done.output.replace("│", " ").split())  # a mistake in the command line is told in a box
    assert said in text
    assert done.exit_code == code
    assert facts(data) == before


def test_the_list_shows_what_transfer_has_decided(data: Path) -> None:
    def said(words: str) -> str:
        done = CliRunner().invoke(app, [*words.split(), "--data", str(data)])
        assert done.exit_code == 0, done.output
        return done.output

    assert "node 1 is the preferred leader of shard 0: to undo, run `riverbus transfer 0 auto`" in said("transfer 0 1")
    assert "is the preferred leader" in said("member list")
    assert "is the preferred leader" not in said("transfer 0 auto")


def test_status_asks_the_socket_in_a_data_directory_as_the_other_commands_do(
    data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RIVERBUS_NODE_DATA", str(data))
    done = CliRunner().invoke(app, ["status"])
    assert (done.exit_code, len(done.output.splitlines())) == (0, 1), done.output


def test_a_command_waits_for_the_nodes_that_it_names_and_not_for_others_that_are_invited(data: Path) -> None:
    def ended(words: str) -> tuple[int, str]:
        done = CliRunner().invoke(app, [*words.split(), "--data", str(data)])
        return done.exit_code, " ".join(done.output.split())

    code, text = ended("member add 9 --wait 0s")
    assert code == 3
    assert "node 9 is invited: to cancel, run `riverbus member remove 9`" in text
    assert ended("member promote 1 --wait 5s")[0] == 0
    assert ended("member remove 9 --wait 5s")[0] == 0


def test_a_node_that_is_asked_to_remove_itself_may_stop_before_it_has_told_that_it_is_done(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    seen = MEMBERSHIP | {"is_removed": True, "shards": 8, "shards_done": 5, "members": [MEMBER | {"is_linked": False}]}
    answers = iter([(200, seen), (200, seen)])

    def ask(*_: object) -> tuple[int, object]:
        if (answer := next(answers, None)) is None:
            raise ConnectionRefusedError
        return answer

    monkeypatch.setattr("riverbus.cli.admin_client.ask", ask)
    monkeypatch.setattr("riverbus.cli.admin_client.POLL_S", 0)
    done = CliRunner().invoke(app, ["member", "remove", "1", "2"])
    assert (done.exit_code, "5 of 8 shards have applied the change\n" in done.output) == (0, True), done.output
    assert "the queried node is no longer a member" in done.output


@pytest.mark.parametrize(("third", "is_warned"), [("learner", True), ("invited", False)])
def test_an_even_number_of_voters_is_named_unless_a_node_is_still_to_come(
    third: str, is_warned: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen = MEMBERSHIP | {"members": [MEMBER | {"wants": each} for each in ("voter", "voter", third)]}
    monkeypatch.setattr("riverbus.cli.admin_client.ask", lambda *_: (200, seen))
    said = CliRunner().invoke(app, ["member", "replace", "3", "--wait", "0s"]).output
    assert ("2 voters tolerate the loss of 0" in said) == is_warned, said


def test_the_port_for_browsers_is_named_as_the_wrong_port(monkeypatch):
    monkeypatch.setattr("riverbus.cli.admin_client.ask", lambda *_: (404, str(Cause.PATH_UNKNOWN())))
    assert "not the admin port" in CliRunner().invoke(app, ["member", "list"]).output


def test_who_has_given_no_token_is_told_how_to_give_it(monkeypatch: pytest.MonkeyPatch) -> None:
    answer = 401, "give admin.token as a bearer token"
    monkeypatch.setattr("riverbus.cli.admin_client.ask", lambda *_: answer)
    said = CliRunner().invoke(app, ["member", "list", "--admin", "127.0.0.1:1"]).output
    assert f"{answer[1]}: see --token-file, or set RIVERBUS_ADMIN_OPERATOR_TOKEN" in " ".join(said.split())


@pytest.mark.sampled
@pytest.mark.parametrize("line", ["member list", "upgrade status", "config reload", "explain chat", "top", "trace"])
@pytest.mark.parametrize("answer", ["<html>", {"status": "ok"}])
def test_an_answer_of_another_shape_is_an_error_and_no_traceback(line, answer, monkeypatch) -> None:
    for module in ("admin_client", "config"):
        monkeypatch.setattr(f"riverbus.cli.{module}.ask", lambda *_, **__: (200, answer))
    done = CliRunner().invoke(app, line.split(), catch_exceptions=False)
    assert (done.exit_code, "riverbus-data" in done.output) == (1, True), done.output


def test_status_reads_other_releases_and_refuses_what_is_no_status(monkeypatch: pytest.MonkeyPatch) -> None:
    state = {"node": 1, "ready": True, "sessions": {"connected": 2}, "shards": [{"term": 7}], "of_the_future": 1}
    state["data"] = {"keys": {"0": [2, 1]}}
    monkeypatch.setattr("riverbus.cli.status.ask", lambda *_: (200, state))
    assert CliRunner().invoke(app, ["status"]).output.split("\t")[4] == "7"
    assert "of_the_future" in CliRunner().invoke(app, ["status", "--json"]).output
    state["shards"] = "many"
    done = CliRunner().invoke(app, ["status"])
    assert (done.exit_code, "no node's status" in done.output) == (1, True)


def test_status_names_a_node_with_its_second_disk_as_the_list_does(monkeypatch: pytest.MonkeyPatch) -> None:
    state = {"node": peer_of(3, 1), "ready": True, "shards": [{"shard": 0, "role": "leader", "leader": peer_of(3, 1)}]}
    monkeypatch.setattr("riverbus.cli.status.ask", lambda *_: (200, state))
    assert CliRunner().invoke(app, ["status"]).output.split("\t")[:4] == ["3.1", "0", "leader", "3.1"]
