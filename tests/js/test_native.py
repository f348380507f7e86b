"""The package with the globals of React Native, at a real node. The app and its platforms are in native/."""

import asyncio
import json
import shutil
from pathlib import Path

import pytest

from tests.js.test_package import APP, CONFIG, INSTALLED, SECRET, run
from tests.kit.cluster import running
from tests.kit.js import link_modules

pytestmark = pytest.mark.needs("node", INSTALLED / "whatwg-fetch")

LIVE_MODES = {"standard": "sse", "react-native": "long-poll", "expo": "sse"}
SEEN = {
    "complete": ["Hel", "lo", ["é\n🙂"], "complete", "complete"],
    "onlyNew": ["lo", "complete", "complete"],
    "stopped": ["Hel", "stopped", "stopped"],
    "failed": ["Hel", "StreamError failed", "RangeError"],
    "restarted": ["Hel", "attempt 2", "Hi", "complete", "StreamError superseded"],
    "deleted": ["Hel", "StreamError refused 404", "StreamError absent"],
    "refused": ["StreamError refused 401"],
    "left": ["Hel", "AbortError", "complete"],
    "early": ["Hi", "complete"],
    "continued": ["AbortError", "Hel", ["Hel"], "complete"],
    "pages": ["b", "c", "d"],
    "many": [[letter, "complete"] for letter in "abc"],
    "presence": ["Zoë 🙂", {"text": "Hi"}],
}


async def test_an_app_sees_the_same_by_long_polls_as_by_events(tmp_path):
    project = shutil.copytree(Path(__file__).with_name("native"), tmp_path / "app")
    link_modules(project, INSTALLED)
    async with running(tmp_path, count=1, config=CONFIG) as cluster, cluster.connect() as bus:
        await APP.trigger(bus, "presence-hall", "say", {"text": "Hi"})
        port = str(cluster.nodes[0].http_port)
        for platform, mode in LIVE_MODES.items():
            command = "node", "--experimental-websocket", "platform.mjs", platform, port, SECRET
            report = json.loads(await asyncio.to_thread(run, project, *command))
            assert report["seen"] == SEEN, platform
            assert report["liveModes"] == [mode], platform
            assert report["hasBatchReads"] == (platform != "standard"), platform
