"""During an upgrade, the commands of one release operate the nodes of the other. `make upgrade` runs this."""

from pathlib import Path

import pytest

from tests.cli.stocked import stocked
from tests.cli.tour import Tour, together
from tests.kit import processes
from tests.upgrade.test_rolling_upgrade import BEFORE, THIS

pytestmark = [pytest.mark.long, pytest.mark.needs(Path(BEFORE.python))]


async def test_these_commands_operate_nodes_of_the_release_before(tmp_path):
    async with stocked(tmp_path, BEFORE.python) as made:
        tour = Tour(made, tmp_path)
        await together(tour.status(), tour.watch(), tour.use())
        await tour.change()
        await tour.recover()


async def test_the_commands_of_the_release_before_operate_these_nodes(tmp_path, monkeypatch):
    monkeypatch.setattr(processes, "PROGRAM", [BEFORE.python, "-m", *BEFORE.program])
    async with stocked(tmp_path, THIS.python) as made:
        tour = Tour(made, tmp_path)
        await together(tour.status(), tour.watch(), tour.use())
        await tour.change()
