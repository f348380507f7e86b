"""What holds for all tests."""

from __future__ import annotations

import os
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from hypothesis import settings

from tests.kit.environment import keep_proxy_for_installers

keep_proxy_for_installers(os.environ)

# Hypothesis would fail an example that takes 0.2 s. On a busy machine that says nothing about the code.
# Every run draws the same examples, but for `make new-seeds`, which sets TEST_SEED and `--hypothesis-seed`.
settings.register_profile("any machine", deadline=None, derandomize="TEST_SEED" not in os.environ, database=None)
settings.load_profile("any machine")


@pytest.fixture(autouse=True, scope="session")
def _stop_at_draft_errors():
    """Makes a node in this process stop at an exception on a draft, which it would else only log."""

    def report(command_name, error):
        raise error

    with patch("riverbus.runtime.driver.CommandErrorLog", lambda _: SimpleNamespace(report=report)):
        yield


@pytest.fixture(autouse=True, scope="session")
def _keep_undo_files_out_of_home(tmp_path_factory):
    with patch.dict(os.environ, XDG_STATE_HOME=str(tmp_path_factory.mktemp("state"))):
        yield
