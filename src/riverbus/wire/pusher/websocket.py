"""An open WebSocket connection: its bytes become text messages, and text becomes frames.

A frame from a node is the same for all clients: it is neither masked nor compressed. So a message to ten thousand
clients is encoded once.
"""

from __future__ import annotations

import logging
from struct import pack

from websockets.frames import Frame, Opcode
from websockets.protocol import State
from websockets.server import ServerProtocol

from riverbus.limits import WEB_MESSAGE_BYTES_MAX

_LOGGER = logging.getLogger("websockets.server")
_TEXT_FRAME = 0x81  # the whole message
PING_FRAME = b"\x89\x00"


class WebSocket:
    """`receive` bytes, then write what `take_answer` has: pongs, and the end of a connection that broke the rules."""

    __slots__ = ("_begun", "_protocol")

    def __init__(self) -> None:
        self._protocol = ServerProtocol(state=State.OPEN, logger=_LOGGER)
        self._begun = bytearray()  # a message that comes in fragments, which may be many and empty

    def receive(self, data: bytes, bytes_max: int = WEB_MESSAGE_BYTES_MAX) -> list[bytes]:
        """The messages that are complete now. A binary one is a message, too. One that is too long ends the connection.

        `bytes_max` holds for messages that begin in `data`.
        """
        self._protocol.max_message_size = bytes_max
        self._protocol.receive_data(data)
        messages = []
        for event in self._protocol.events_received():
            assert isinstance(event, Frame)
            if event.opcode in (Opcode.TEXT, Opcode.BINARY, Opcode.CONT):
                self._begun += event.data
                if event.fin:
                    messages.append(bytes(self._begun))
                    self._begun.clear()
        return messages

    def take_answer(self) -> bytes:
        return b"".join(self._protocol.data_to_send())

    @property
    def is_over(self) -> bool:
        """One side has closed: nothing may follow."""
        return self._protocol.state is not State.OPEN

    @property
    def held_bytes(self) -> int:
        return len(self._begun) + len(self._protocol.reader.buffer)

    def release(self) -> None:
        """Break the cycle of its parser, which nobody collects (runtime/collector.py)."""
        self._protocol.parser.close()


def text_frame(text: bytes) -> bytes:
    size = len(text)
    if size < 126:
        return pack("!BB", _TEXT_FRAME, size) + text
    if size < 65_536:
        return pack("!BBH", _TEXT_FRAME, 126, size) + text
    return pack("!BBQ", _TEXT_FRAME, 127, size) + text


def close_frame(code: int, reason: str) -> bytes:
    """A control frame has at most 125 bytes: a longer reason is cut."""
    text = pack("!H", code) + reason.encode()[:123].decode(errors="ignore").encode()
    return pack("!BB", 0x88, len(text)) + text
