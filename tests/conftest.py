"""What holds for all tests."""

from __future__ import annotations

import os

from hypothesis import settings

from tests.kit.environment import keep_proxy_for_installers

keep_proxy_for_installers(os.environ)

# Hypothesis would fail an example that takes 0.2 s. On a busy machine that says nothing about the code.
# Every run draws the same examples, but for `make new-seeds`, which sets TEST_SEED and `--hypothesis-seed`.
settings.register_profile("any machine", deadline=None, derandomize="TEST_SEED" not in os.environ, database=None)
settings.load_profile("any machine")
