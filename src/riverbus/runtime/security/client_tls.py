"""Prepares certificates for rustls, which serves the ports of clients (native/src/sockets/certificates.rs).

rustls refuses certificates that OpenSSL accepts, such as those of X.509 version 1 and a client's that is its own CA.
It also accepts some that OpenSSL refuses. All ports of a node must agree, so OpenSSL judges for these, too.

`ssl` has no call that checks a chain. But in TLS 1.2 both chains travel unencrypted, and a server checks the client's
as soon as it arrives (RFC 5246, section 7.3). So OpenSSL is given the beginning of such a handshake, in memory.
"""

from __future__ import annotations

import ssl
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cache, lru_cache, partial

from riverbus._native import TlsConfig
from riverbus.runtime.security.fallback import OpenSslSession, require_forward_secrecy

_HANDSHAKE_RECORD = b"\x16\x03\x03"
_RECORD_BYTES_MAX = 1 << 14
_CERTIFICATE = 11  # the type of a handshake message
_CHAINS_KEPT = 64


def tls_config(context: ssl.SSLContext, key_pem: bytes, reason_of: Callable[[ssl.SSLError], str]) -> TlsConfig:
    """Gives the crate this context's certificates and rules, and the context as its fallback. Raises ValueError."""
    require_forward_secrecy(context)
    chain = _own_chain(context)
    verifier = None if context.verify_mode == ssl.CERT_NONE else Verifier(context)
    return TlsConfig(chain, key_pem, verifier, partial(OpenSslSession, context, reason_of))


class Verifier:
    """Checks a client's certificate. Each check raises an exception whose text says why it is refused."""

    def __init__(self, context: ssl.SSLContext) -> None:
        from riverbus.runtime.security import signatures  # cryptography takes several MiB in each process

        self.is_required = context.verify_mode == ssl.CERT_REQUIRED
        self.schemes = signatures.OFFERED
        self.check_signature = signatures.verify
        self._check = lru_cache(_CHAINS_KEPT)(partial(_check_chain, context))

    def check_chain(self, chain: Sequence[bytes]) -> None:
        """Checks a client's chain of certificates, and remembers a good one for the present second.

        The clients of a pool connect together, with one certificate. A chain's validity changes by whole seconds.
        """
        self._check(tuple(chain), int(time.time()))


def _check_chain(context: ssl.SSLContext, chain: Sequence[bytes], _second: int) -> None:
    server, incoming, _ = _greeted(context)
    message = bytes([_CERTIFICATE]) + _sized(_sized(b"".join(map(_sized, chain))))
    for at in range(0, len(message), _RECORD_BYTES_MAX):
        incoming.write(_HANDSHAKE_RECORD + _sized(message[at : at + _RECORD_BYTES_MAX], 2))
    try:
        with suppress(ssl.SSLWantReadError):  # it has accepted the chain, and waits for the next message
            server.do_handshake()
    except ssl.SSLCertVerificationError as error:
        raise ValueError(error.verify_message) from None
    if incoming.pending:
        raise ValueError("OpenSSL did not read the whole certificate chain: check the client's certificate file")


def _own_chain(context: ssl.SSLContext) -> list[bytes]:
    """The chain that OpenSSL shows. It completes a lone certificate from those in the CA's file."""
    try:
        _, _, answer = _greeted(context)
    except ssl.SSLError as error:
        advice = "use RSA, Ed25519, or ECDSA with P-256, P-384 or P-521"
        raise ValueError(f"clients can't use this kind of certificate or key ({error.reason}): {advice}") from None
    messages = b"".join(record for _, record in _fields(answer, 3, 2))
    [body] = [body for kind, body in _fields(messages, 1, 3) if kind[0] == _CERTIFICATE]
    return [certificate for _, certificate in _fields(body[3:], 0, 3)]


def _greeted(context: ssl.SSLContext) -> tuple[ssl.SSLObject, ssl.MemoryBIO, bytes]:
    """A server that has answered a ClientHello, its input, and its answer."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = context.wrap_bio(incoming, outgoing, server_side=True)
    incoming.write(_client_hello())
    with suppress(ssl.SSLWantReadError):
        server.do_handshake()
    return server, incoming, outgoing.read()


@cache
def _client_hello() -> bytes:
    context, outgoing = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO()
    context.check_hostname = False  # this client only writes its hello, and has no server to name
    context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_2
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    return outgoing.read()


def _sized(data: bytes, length_bytes: int = 3) -> bytes:
    return len(data).to_bytes(length_bytes) + data


def _fields(data: bytes, head_bytes: int, length_bytes: int) -> Iterator[tuple[bytes, bytes]]:
    """The heads and bodies of fields that have a head, a length and a body each."""
    while data:
        start = head_bytes + length_bytes
        end = start + int.from_bytes(data[head_bytes:start])
        yield data[:head_bytes], data[start:end]
        data = data[end:]
