"""The README and the simulator's page show what `sim`, `fuzz` and `trace` really print.

Numbers may differ, because any change to the engine changes what a seed does. The sentences around them may not.
"""

import re
import shlex

import pytest

from riverbus.cli.trace import _LEGS
from tests.docs.guides import ROOT, block, commands, fenced
from tests.kit.processes import riverbus


def shapes(output):
    """Returns the lines without their numbers and plurals, and without the marks for omitted lines."""
    return [re.sub(r"\d[\d,.]*|s\b", "", line) for line in output.splitlines() if line != "..."]


def assert_is_excerpt(text):
    [(line, sample)] = commands(text)
    printed = iter(shapes(riverbus(*shlex.split(line)[1:]).stdout.decode()))
    assert [shape for shape in shapes(sample) if shape not in printed] == []  # `in` advances, so the order counts


@pytest.mark.full
def test_the_readme_shows_an_excerpt_of_the_simulators_report():
    assert_is_excerpt(block("README", "riverbus sim"))


def test_the_simulators_page_shows_the_same_run_as_the_readme():
    [(line, excerpt)] = commands(block("README", "riverbus sim"))
    [(same_line, whole)] = commands(fenced(ROOT / "docs/develop/simulator.md")[0].text)
    assert line.endswith(same_line)
    assert set(excerpt.splitlines()) - {"..."} <= set(whole.splitlines())


@pytest.mark.full
def test_the_readme_shows_the_fuzzers_verdict(monkeypatch):
    monkeypatch.chdir(ROOT)
    assert_is_excerpt(block("README", "riverbus fuzz"))


def test_the_samples_of_a_trace_name_its_real_steps():
    """test_operating.py runs the guide's command."""
    step = re.compile(r"^ +[\d.]+ ms  (.+)", re.M)
    assert step.findall(block("tracing", "riverbus trace")) == list(_LEGS)
    excerpt = step.findall(block("README", "riverbus trace"))
    assert excerpt == [leg for leg in _LEGS if leg in excerpt] != []
