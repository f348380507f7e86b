"""Types of native/src/resp/: the codec of the Redis protocol."""

from collections.abc import Callable, Sequence
from typing import Self, final

from riverbus.commands import Command
from riverbus.messages import MessageId, Reply

class ProtocolError(Exception):
    """The client broke the protocol. The text is for the client."""

@final
class ReadModes:
    def __new__(cls, unauthenticated: object, normal: object, traced: object) -> ReadModes: ...

class RequestReader:
    """See `RedisProtocol`."""

    authenticated: bool
    is_traced: bool
    held_bytes: int  # received, and not commands yet
    has_more: bool  # some of these have not been examined
    is_broken: bool  # after a `Malformed`, all input is ignored
    def __new__(cls, modes: ReadModes, authenticated: bool) -> Self: ...
    def receive_data(self, data: bytes) -> list[Command]:
        """The commands that `data` completes."""
    def hold(self, data: bytes) -> None:
        """Keeps `data` for a later `receive_data`."""

@final
class Templates:
    """`parse` with a cache. `layouts` are the commands' names, each with its `CommandRow.layout`."""

    def __new__(
        cls, layouts: list[tuple[bytes, str]], parse: Callable[[list[bytes]], Command], publish: type, limits: object
    ) -> Templates: ...
    def __call__(self, args: Sequence[bytes]) -> Command: ...

class RespEncoder:
    """`types` are the classes of replies. `database_prefix`: how the prefix of a stored key begins, and its length."""

    def __new__(
        cls, is_resp3: bool, types: Sequence[type], null_array: object, database_prefix: tuple[bytes, int]
    ) -> Self: ...
    def encode(self, reply: Reply) -> bytes:
        """Raises TypeError for what is no reply, and ValueError for an entry whose fields are damaged."""
    def encode_within(self, reply: Reply, bytes_max: int) -> bytes | None:
        """Like `encode`, but gives up and returns None as soon as the output would exceed `bytes_max`."""
    def deliver(
        self, space: str, channel: bytes, pattern: bytes | None, first: MessageId, payloads: Sequence[bytes]
    ) -> bytes: ...

def format_double(number: float) -> str: ...
