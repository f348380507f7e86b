"""`live` over server-sent events, where a node cannot detect a rollback. The cases are in live/lost_witness.mjs."""

import pytest

from tests.js.test_live import NODE, make_project
from tests.js.test_package import run

pytestmark = pytest.mark.needs("node")


def test_views_reload_when_their_stream_may_have_lost_its_newest_event(tmp_path):
    assert "# pass 2\n" in run(make_project(tmp_path), *NODE, "lost_witness.mjs")
