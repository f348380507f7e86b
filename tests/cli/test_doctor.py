"""What `riverbus doctor` prints. test_watching.py runs it beside real nodes."""

from __future__ import annotations

import pytest

from riverbus.cli import output, status
from riverbus.console.doctor import Examined, examine
from riverbus.core.model.rules import ChannelRule
from riverbus.core.sessions.clients import GapReport
from tests.console.healthy import HEALTHY, change


@pytest.mark.parametrize("is_terminal", [False, True])
def test_the_name_of_a_channel_cannot_control_the_terminal_or_forge_a_line(
    is_terminal: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(output, "is_terminal", lambda: is_terminal)
    findings = examine(change(HEALTHY, gaps=[GapReport(60, "\x1b[2J\nbroken\t", 400, "x", ChannelRule())]))
    status._show_findings(Examined(findings, ["1"], []))
    assert r"subscribers of \x1b[2J\nbroken\t needed" in capsys.readouterr().out
