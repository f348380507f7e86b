"""Who counts as one stranger at an HTTP port."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import Mock

import uvicorn
from uvicorn.server import ServerState

from riverbus.runtime.http_server import Impatient
from riverbus.runtime.peers.newcomers import Newcomers


async def test_all_addresses_of_an_ipv6_network_are_one_stranger() -> None:
    """Whoever has one address of such a network has all of them."""
    newcomers: Newcomers[asyncio.Transport] = Newcomers()
    config = uvicorn.Config(Mock(), log_config=None, ws="none", interface="asgi3")
    transports: list[Any] = []
    for host in ("10.0.0.1", "2001:db8::1", "2001:db8::2", "2001:db8::3"):
        transports.append(transport := Mock(get_extra_info={"peername": (host, 1)}.get))
        Impatient(newcomers, 3, config=config, server_state=ServerState(), app_state={}).connection_made(transport)
    assert [each.abort.called for each in transports] == [False, True, False, False]
