"""Nothing that a release made public is removed, or changed so that a call of it fails."""

import pytest

import riverbus
from tools.surface import broken, current, python_api, stored


@pytest.fixture(scope="module")
def surface():
    return current()


def test_everything_in_the_stored_list_still_exists(surface):
    assert broken(stored(), surface) == []


def test_the_stored_list_is_complete(surface):
    assert surface - stored() == set(), "run python -m tools.surface"


@pytest.mark.parametrize(
    "line",
    [
        "python riverbus.contrib.socketio.RiverbusManager accepts on_gap=None",
        "cli riverbus serve --shards VALUE",
        "cli riverbus member change = promote",
        "variable RIVERBUS_PASSWORD",
        "field /status data.keys",
        "command config|get",
        "setting node.shards",
        "route admin POST /reload",
        "metric riverbus_node_ready",
    ],
)
def test_a_removal_of_each_kind_is_found(surface, line):
    assert line in broken(stored(), surface - {line})


@pytest.mark.full
def test_a_removed_and_a_changed_method_are_found(monkeypatch):
    before = set(python_api.lines())
    monkeypatch.delattr(riverbus.Bus, "history")
    monkeypatch.setattr(riverbus.Bus, "publish", riverbus.Bus.close)
    found = broken(before, set(python_api.lines()))
    assert {line.split()[1] for line in found} == {"riverbus.Bus.history", "riverbus.Bus.publish"}


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("(a)", "(a, b=...)"),
        ("(a)", "(a=...)"),
        ("(a)", "(a, *, b=...)"),
        ("(a, /)", "(b)"),
        ("(a, /)", "(*more)"),
        ("(*, a)", "(a)"),
        ("(a)", "(a, *more)"),
        ("(a)", "(a, **more)"),
    ],
)
def test_a_signature_may_widen_but_not_narrow(old, new):
    assert not broken([f"f :: {old}"], {f"f :: {new}"})
    assert broken([f"f :: {new}"], {f"f :: {old}"})


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("(a)", "(b)"),
        ("(a, b)", "(b, a)"),
        ("(a)", "(a, b)"),
        ("(a)", "(a, *, b)"),
        ("(a)", "async (a)"),
        ("(*more)", "(a=..., *more)"),
    ],
)
def test_other_changes_of_a_signature_break_both_ways(old, new):
    assert broken([f"f :: {old}"], {f"f :: {new}"})
    assert broken([f"f :: {new}"], {f"f :: {old}"})
