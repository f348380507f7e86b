"""During an upgrade, the commands of one release operate the nodes of the other. `make upgrade` runs this."""

import pytest

from tests.cli.stocked import stocked
from tests.cli.tour import Tour, together
from tests.kit import processes
from tests.upgrade.test_rolling_upgrade import THIS, each_old_release

pytestmark = [pytest.mark.long, each_old_release]


async def test_these_commands_operate_nodes_of_the_release_before(old, tmp_path):
    async with stocked(tmp_path, old.python) as made:
        tour = Tour(made, tmp_path)
        await together(tour.status(), tour.watch(), tour.use())
        await tour.change()
        await tour.recover()


async def test_the_commands_of_the_release_before_operate_these_nodes(old, tmp_path, monkeypatch):
    monkeypatch.setattr(processes, "PROGRAM", [old.python, "-m", *old.program])
    async with stocked(tmp_path, THIS.python) as made:
        tour = Tour(made, tmp_path)
        await together(tour.status(), tour.watch(), tour.use())
        await tour.change()
