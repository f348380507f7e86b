"""The web port of an embedded node. Its process outlives it, so it must drop its connections itself."""

from __future__ import annotations

from riverbus.runtime.pusher.connection import WebConnection
from riverbus.runtime.pusher.server import PusherServer


class EmbeddedWebServer(PusherServer):
    def abort(self) -> None:
        """Accepts no more connections, and drops the present ones, as a killed process would."""
        self.http.drain()
        for connection in list(self.http.connections):
            connection.transport.abort()
        for session in list(self.pusher.sessions.values()):
            if isinstance(session.output, WebConnection):
                session.output.transport.abort()

    async def close(self) -> None:
        self.abort()
        await super().close()
