"""The sockets of clients (native/src/sockets/)."""

import builtins
from asyncio import AbstractEventLoop, BaseProtocol
from collections.abc import Callable, Sequence
from typing import Any, Self, final

@final
class Sockets:
    """All listeners and sockets of an event loop, which calls `poll` whenever `fileno()` is readable.

    The exception of a callback goes to the loop's handler, and aborts the socket that it concerns.
    """

    def __new__(cls, event_loop: AbstractEventLoop) -> Self: ...
    def fileno(self) -> int: ...
    def listen(self, descriptor: int, on_accepted: Callable[[Socket], None], accepts: int) -> int:
        """Takes a listening socket over, TCP or Unix, and returns its number. A poll accepts at most `accepts`."""
    def stop_listening(self, number: int) -> None: ...
    def adopt(self, descriptor: int) -> Socket:
        """Takes a connected socket over. Give it a protocol before the next poll. Raises OSError."""
    def poll(self) -> None:
        """Writes what waits, reads each ready socket once, calls each `Intake` that has input, and accepts."""

@final
class Intake:
    """Gathers the input of the sockets that have a reader.

    A poll calls `callback(owners, lists, size)` once: the owners whose readers gave items, the list of each, and the
    bytes that all readers got. Once the pieces of `large_bytes` or more have taken `large_s` of a poll, further ones go
    to their sockets' protocols instead.
    """

    is_on: bool  # False: all pieces go to the protocols
    def __new__(
        cls, callback: Callable[[list[Any], list[Any], int], None], large_bytes: int, large_s: float = 0
    ) -> Self: ...

@final
class Socket:
    """A connection. The methods without a description are those of `asyncio.Transport`, and call its protocol alike.

    `connection_lost` always gets None. Over TLS each direction can end by itself, as without TLS.
    """

    def set_protocol(self, protocol: BaseProtocol) -> None:
        """Also clears the reader."""
    def get_protocol(self) -> BaseProtocol | None: ...
    def expect_header(self, bytes_max: int) -> None:
        """Call it before the next poll: the input begins with a header of the PROXY protocol.

        The protocol gets `on_header(source)` with a host and a port or with None, or `on_missing_header()`, or
        `on_invalid_header(reason)`. It may call `set_protocol` then, for the rest of the input.
        """
    def set_peer(self, host: str, port: int) -> None:
        """Replaces the address that `getpeername` returns. Raises ValueError unless `host` is an IP address."""
    def start_tls(self, config: TlsConfig, received: bytes) -> None:
        """Begins the handshake with all bytes that were `received` so far, and answers the client's hello at once.

        Write nothing until the protocol gets `on_handshake()`.
        """
    @property
    def is_broken(self) -> bool:
        """True if the connection has failed, for example because the client's machine has reset it."""
    @property
    def is_hung_up(self) -> bool:
        """True if the client has closed its side, even if some of its input has not been read yet."""
    @property
    def tls_failure(self) -> tuple[str, str] | None:
        """Why TLS has ended the connection: "plain", "proxied", "anonymous", "refused" or "other", and details."""
    def set_reader(self, reader: object, owner: object, intake: Intake, bytes_max: int = ...) -> None:
        """Input goes to `reader.receive_data(data) -> list`, and not to the protocol, while it is below `bytes_max`.

        If the reader then has a true `has_more`, the protocol gets `data_received(b"")` after the intake's callback.
        """
    def clear_reader(self) -> int:
        """All input goes to the protocol again. Returns how many bytes the reader got."""
    def pause_reading(self) -> None: ...
    def resume_reading(self) -> None: ...
    def is_reading(self) -> bool: ...
    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Does nothing once the connection or its output ends."""
    def can_write_eof(self) -> bool: ...
    def write_eof(self) -> None: ...
    def get_write_buffer_size(self) -> int: ...
    def share_output(self, shared: SharedOutput) -> None:
        """Stores the large pieces of later output that must wait in `shared`. With TLS, their cleartext is stored."""
    def shared_bytes(self) -> int:
        """Returns the part of `get_write_buffer_size()` whose memory is counted by the `SharedOutput`."""
    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None: ...
    def acknowledged_bytes(self) -> int:
        """How many of the written bytes the client's machine has confirmed, at least. The end keeps the number."""
    def restart_count(self) -> None:
        """Excludes the output so far, such as HTTP responses, from `acknowledged_bytes`."""
    def is_closing(self) -> bool: ...
    def close(self) -> None: ...
    def linger(self, bytes_max: int) -> None:
        """Like `close`, but it drops up to so much input until the client closes. The caller sets a deadline."""
    def abort(self) -> None: ...
    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Knows "peername", "sockname", "sslcontext" (True with TLS), and "socket", which is this object."""
    def getpeername(self) -> tuple[str, int] | None: ...
    def getsockname(self) -> tuple[str, int] | None: ...
    def fileno(self) -> int:
        """Returns the file descriptor, or -1 once the socket is closed."""
    def setsockopt(self, level: int, name: int, value: int) -> None:
        """Ignores errors: a Unix socket lacks TCP's options, and macOS refuses options after a reset."""

@final
class SharedOutput:
    """Stores identical pieces of unsent output once, for any number of connections."""

    def __new__(cls) -> Self: ...
    def hold(self, data: builtins.bytes) -> HeldOutput:
        """Stores a piece, unless an equal piece is stored already. The piece is freed with its last holder."""
    @property
    def bytes(self) -> int:
        """The memory of the stored pieces that have had more than one holder."""

@final
class HeldOutput:
    """One holder's reference to a piece in a `SharedOutput`."""

    @property
    def is_shared(self) -> bool:
        """True if the piece counts in `SharedOutput.bytes`. Otherwise the holder must count the piece."""
    def __len__(self) -> int: ...
    def __bytes__(self) -> bytes: ...

class SocketOutput:
    """The base class of an `Output` whose `write` only passes the bytes on to a socket."""

    direct: Socket | None  # None: `write_each` calls `write`
    unsent_bytes_min: int  # if so many bytes wait after a direct write, `write_each` calls `on_unsent(size)`

def write_each(outputs: Sequence[Any], pieces: Sequence[bytes]) -> None:
    """The same as `write` of each output with its piece. A `Socket` or a `SocketOutput` costs no call of Python."""

@final
class TlsConfig:
    """runtime/security/client_tls.py makes it. `fallback` makes a session of OpenSSL. Raises ValueError."""

    def __new__(cls, chain: list[bytes], key_pem: bytes, verifier: object, fallback: Callable[[], object]) -> Self: ...
