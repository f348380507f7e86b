"""No process lets an extension bypass a rule that denies the equivalent Redis command."""

from __future__ import annotations

import pytest
import redis.asyncio as redis
from redis.exceptions import NoPermissionError

from tests.core.access.test_extensions import NEEDS
from tests.kit.deadlines import deadline
from tests.runtime.test_defaults import PLACES, served_at

OWN = " ".join(sorted({f"+{line.split()[0].lower()}" for line in NEEDS}))
USER = f'[[user]]\nname = "ann"\npassword = "pw"\nrules = "~* &* +@connection {OWN}"\n'


@pytest.mark.full
@PLACES
async def test_the_permission_for_an_extension_alone_allows_nothing(tmp_path, place):
    async with (
        served_at(place, tmp_path, USER) as (_, front, _),
        redis.Redis(port=front.resp_port, username="ann", password="pw", socket_timeout=deadline(30)) as ann,
    ):
        for line, needed in NEEDS.items():
            with pytest.raises(NoPermissionError) as refusal:
                await ann.execute_command(*line.split())
            assert str(refusal.value).split("'")[1] in needed.split(), line
