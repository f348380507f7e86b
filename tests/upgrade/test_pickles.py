"""Queues and caches hold pickles of our values and errors, and a pickle names the module of its class."""

import json
import pickle
import re
from base64 import b64decode
from dataclasses import is_dataclass

import pytest

from tests.upgrade.pickles import RECORDED, public_type, samples

RELEASES = json.loads(RECORDED.read_text())


def described(value):
    contents = tuple(value) if isinstance(value, tuple) else sorted(vars(value).items())
    return type(value), repr(contents), repr(getattr(value, "args", None))


@pytest.mark.parametrize("release", RELEASES)
def test_the_pickles_of_a_release_load_as_equal_values(release):
    expected = samples()
    for name, text in RELEASES[release].items():
        assert described(pickle.loads(b64decode(text))) == described(expected[name])


def test_the_present_module_of_each_type_is_recorded():
    """So the test above fails when a class moves again, and leaves nothing in this module."""
    for name, sample in samples().items():
        recorded = [b64decode(pickles[name]) for pickles in RELEASES.values() if name in pickles]
        module = type(sample).__module__.encode() + pickle.MEMOIZE
        assert any(module in data for data in recorded), f"{name}: run python -m tests.upgrade.pickles COMMIT"


def test_each_public_value_and_error_has_a_sample():
    surface = RECORDED.with_name("surface.txt").read_text()
    kinds = {name: public_type(name) for name in re.findall(r"(?m)^python riverbus\.([a-z_.]*[A-Z][a-z]\w*)$", surface)}
    values = {name for name, kind in kinds.items() if issubclass(kind, tuple | Exception) or is_dataclass(kind)}
    assert "Message" in values
    assert values <= samples().keys()
