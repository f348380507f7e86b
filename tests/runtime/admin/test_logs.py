"""Logs: JSON in a pipe, lines for people, no secret in either."""

from __future__ import annotations

import ast
import io
import json
import logging
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog

import riverbus
from riverbus.core.model.levels import RELEASES, SERVED_MIN
from riverbus.core.model.membership import peer_of
from riverbus.runtime.admin import logs
from riverbus.runtime.admin.logs import GIVEN_UP


@pytest.fixture(autouse=True)
def _restored() -> Iterator[None]:
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    structlog.reset_defaults()
    root.handlers[:] = handlers
    root.setLevel(level)


def lines(level: str, style: str) -> io.StringIO:
    stream = io.StringIO()
    logs.configure(level, style, stream)
    return stream


def test_in_a_pipe_an_event_is_one_line_of_json() -> None:
    stream = lines("info", "auto")
    logs.get("peers", node=2).warning("lost the link", peer=3)
    logs.get("peers").debug("not shown")
    (line,) = stream.getvalue().splitlines()
    event = json.loads(line)
    assert event.pop("timestamp").endswith("Z")
    assert event == {"event": "lost the link", "level": "warning", "part": "peers", "node": 2, "peer": 3}


def test_a_node_with_its_second_disk_is_named_as_operators_know_it() -> None:
    stream = lines("info", "json")
    logs.get("peers").warning("lost the link", peer=peer_of(3, 1))
    assert json.loads(stream.getvalue())["peer"] == "3.1"


def test_values_named_like_secrets_are_masked_in_both_forms() -> None:
    for style in ("text", "json"):
        stream = lines("info", style)
        logs.get("config").info("loaded", password="hunter2", Admin_Token="hunter2", secret_file="/etc/secret")
        assert "hunter2" not in stream.getvalue()
        assert "/etc/secret" in stream.getvalue()


def test_a_traceback_shows_no_local_variable() -> None:
    for style in ("text", "json"):
        stream = lines("info", style)
        try:
            password = "hunter" + str(2)
            raise RuntimeError(f"of length {len(password)}")
        except RuntimeError:
            logs.get("node").exception("failed")
        assert "of length 7" in stream.getvalue()
        assert "hunter2" not in stream.getvalue()


def test_what_libraries_log_comes_out_alike_if_it_is_a_warning_or_worse() -> None:
    stream = lines("info", "json")
    logging.getLogger("asyncio").warning("a slow %s", "callback")
    logging.getLogger("asyncio").info("not shown")
    (line,) = stream.getvalue().splitlines()
    event = json.loads(line)
    assert (event["event"], event["part"], event["level"]) == ("a slow callback", "asyncio", "warning")


def test_the_docs_say_what_every_line_of_the_log_means() -> None:
    """Text that is made at run time stands there as `...`."""
    page = (Path(__file__).parents[3] / "docs/reference/log-events.md").read_text()
    missing = [event for event in {*logged_events(), *GIVEN_UP.values()} if not is_documented(event, page)]
    assert missing == []


def test_the_docs_name_the_release_that_a_data_upgrade_logs() -> None:
    """The event names the oldest release that can still open the data, which changes with each format version."""
    page = (Path(__file__).parents[3] / "docs/reference/log-events.md").read_text()
    [event] = [event for event in logged_events() if event.startswith("the data was upgraded")]
    [row] = [line for line in page.splitlines() if "`the data was upgraded" in line]
    release = RELEASES[SERVED_MIN]
    assert f"`{event.replace('{', release)}`" in row
    assert set(re.findall(r"before (\d+\.\d+)", row)) == {release}


def is_documented(event: str, page: str) -> bool:
    start = event.split("{", 1)[0].strip()
    return f"`{start}" in page or any(start.startswith(words) for words in re.findall(r"`([^`]+?) ?\.\.\.", page))


@pytest.mark.full
def test_a_value_of_any_type_can_be_logged_by_the_names_that_are_used() -> None:
    """Some names mean something to structlog, which takes only text for them. Such a line would stop the node."""
    names = {str(each.arg) for call in logged_calls() for each in call.keywords} - {"exc_info", "None"}
    for style in ("text", "json"):
        stream = lines("info", style)
        logs.get("node").info("an event", **dict.fromkeys(names, ("one", 2)))
        assert "an event" in stream.getvalue()


def logged_events() -> Iterator[str]:
    for call in logged_calls():
        match call.args[0]:
            case ast.Constant(value=event):
                yield str(event)
            case ast.JoinedStr(values=parts):
                yield "".join(str(part.value) if isinstance(part, ast.Constant) else "{" for part in parts)


def logged_calls() -> Iterator[ast.Call]:
    """What the server's modules give to their loggers."""
    levels = ("info", "warning", "error", "critical")
    for folder in ("runtime", "cli"):
        for path in sorted((Path(riverbus.__file__).parent / folder).rglob("*.py")):
            for node in ast.walk(ast.parse(path.read_text())):
                match node:
                    case ast.Call(func=ast.Attribute(value=ast.Name("log"), attr=level), args=[_, *_]) if (
                        level in levels
                    ):
                        yield node


@pytest.mark.parametrize("style", ["text", "json"])
@pytest.mark.parametrize("name", ["\x1b[2J", "a\nforged", "\x9b2J\x7f", "\u202e", "\udcff"], ids=ascii)
def test_a_name_is_text_in_every_part_of_an_event(style, name):
    stream = lines("info", style)
    logs.get("node").warning(f"of {name}", user=name, users=[name], exc_info=ValueError(name))
    logging.getLogger("httpx2").warning("of %s", name)
    written = stream.getvalue().removesuffix("\n").split("\n")
    assert all(line.isprintable() for line in written)
    assert sum(not line.startswith(" ") for line in written) == 2
