"""A program holds up its event loop, and then finds a reply and the deadline in the same turn."""

from __future__ import annotations

import asyncio

import pytest

import riverbus
from tests.kit import virtual_time
from tests.python_client.fake_server import Session, fake_cluster, url_of


@pytest.mark.parametrize("is_answered", [True, False])
@pytest.mark.virtual_time
async def test_a_message_that_was_published_is_never_reported_as_not_accepted(
    is_answered: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = Session.send

    def send_late(session: Session, data: bytes) -> None:
        if is_answered:
            send(session, data)
        else:
            session.transport.write_eof()
        virtual_time.hold_up(60)

    async with fake_cluster() as nodes, riverbus.connect(url_of(nodes), deadline=3) as bus:
        await bus.length("c")
        monkeypatch.setattr(Session, "send", send_late)
        (outcome,) = await asyncio.gather(bus.publish("c", "x"), return_exceptions=True)
        assert len(nodes[0].cluster.channel(b"c").log) == 1
        assert isinstance(outcome, riverbus.MessageId if is_answered else riverbus.OutcomeUnknown), outcome
