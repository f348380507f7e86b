"""Compresses and encrypts a backup as a stream, and undoes both. A file's first bytes show its form.

    compressed := one zstd frame, which holds a backup (core/state/backup.py)
    encrypted  := "RBCRYPT1", salt, header, empty message, message*, final message

The header and the messages are libsodium's secretstream (XChaCha20-Poly1305), which detects a message that is changed,
moved or missing. Each holds 64 KiB of the compressed form, and the final one less. The empty one separates a wrong
passphrase from later damage. The key is Argon2id of the passphrase. Other sizes or costs need another magic.
"""

from __future__ import annotations

import os
import unicodedata
from collections.abc import Iterable, Iterator
from compression import zstd
from contextlib import suppress
from functools import partial
from io import BytesIO
from itertools import chain
from typing import BinaryIO, cast

from nacl import bindings as sodium
from nacl.exceptions import CryptoError
from nacl.pwhash import argon2id

from riverbus.core.state.backup import BadBackup, Readable
from riverbus.limits import KIB, MIB
from riverbus.messages.credentials import trim_password

_MAGIC = b"RBCRYPT1"
_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
_MESSAGE_BYTES = 64 * KIB
_ARGON_PASSES = 3
_ARGON_BYTES = 64 * MIB
_OVERHEAD_BYTES = sodium.crypto_secretstream_xchacha20poly1305_ABYTES
_FINAL = sodium.crypto_secretstream_xchacha20poly1305_TAG_FINAL
_State = sodium.crypto_secretstream_xchacha20poly1305_state
_push = sodium.crypto_secretstream_xchacha20poly1305_push
_pull = sodium.crypto_secretstream_xchacha20poly1305_pull


class Joined:
    """Reads chunks as one file. A read is short only at the end."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self._chunk = BytesIO()

    def read(self, size: int) -> bytes:
        data = BytesIO()
        data.write(self._chunk.read(size))
        while data.tell() < size and (chunk := next(self._chunks, None)) is not None:
            self._chunk = BytesIO(chunk)
            data.write(self._chunk.read(size - data.tell()))
        return data.getvalue()


def chunks_of(file: Readable, size: int = MIB) -> Iterator[bytes]:
    return iter(partial(file.read, size), b"")


def is_packed(head: bytes) -> bool:
    """True if a file that begins so is compressed or encrypted."""
    return head.startswith((_MAGIC, _ZSTD_MAGIC))


def packed(chunks: Iterable[bytes], passphrase: str) -> Iterator[bytes]:
    """Yields the compressed form, or with a passphrase the encrypted one."""
    compressed = _compressed(chunks)
    return _encrypted(Joined(compressed), _as_typed(passphrase)) if passphrase else compressed


def unpacked(chunks: Iterable[bytes], passphrase: str) -> Readable:
    """Returns the plain backup in a file of any form. Its reads raise BadBackup."""
    file = Joined(chunks)
    head = file.read(len(_MAGIC))
    if head == _MAGIC:
        return Joined(_decompressed(_decrypted(file, passphrase)))
    whole = chain([head], chunks_of(file))
    return Joined(_decompressed(whole) if is_packed(head) else whole)


def _compressed(chunks: Iterable[bytes]) -> Iterator[bytes]:
    compressor = zstd.ZstdCompressor(options={zstd.CompressionParameter.checksum_flag: 1})
    yield from map(compressor.compress, chunks)
    yield compressor.flush()


def _decompressed(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yields bounded chunks, whatever the ratio. It reads on behind the frame, so that decryption sees the end."""
    source = cast(BinaryIO, Joined(chunks))
    try:
        yield from chunks_of(zstd.ZstdFile(source))
    except EOFError:
        raise BadBackup("the backup is truncated: copy it again, or use another backup") from None
    except zstd.ZstdError as error:
        raise BadBackup(f"the backup is damaged: {error}. Use another backup") from None


def _as_typed(passphrase: str) -> str:
    return trim_password(passphrase) or passphrase


def _spellings_of(passphrase: str) -> list[str]:
    """Returns what a backup may be encrypted with: 0.6 kept a variable's line end and byte order mark."""
    typed = _as_typed(passphrase)
    marked = [start + typed + end for start in ("", "\ufeff") for end in ("\n", "\r\n", "\r", "")]
    return list(dict.fromkeys([typed, passphrase, *marked, f"{typed}\n\n"]))


def _key_of(passphrase: str, salt: bytes) -> bytes:
    password = unicodedata.normalize("NFC", passphrase).encode(errors="surrogateescape")
    size = sodium.crypto_secretstream_xchacha20poly1305_KEYBYTES
    return argon2id.kdf(size, password, salt, opslimit=_ARGON_PASSES, memlimit=_ARGON_BYTES)


def _encrypted(file: Joined, passphrase: str) -> Iterator[bytes]:
    state = _State()
    salt = os.urandom(argon2id.SALTBYTES)
    header = sodium.crypto_secretstream_xchacha20poly1305_init_push(state, _key_of(passphrase, salt))
    yield _MAGIC + salt + header + _push(state, b"")
    while len(message := file.read(_MESSAGE_BYTES)) == _MESSAGE_BYTES:
        yield _push(state, message)
    yield _push(state, message, tag=_FINAL)


def _decrypted(file: Joined, passphrase: str) -> Iterator[bytes]:
    state = _unlock(file, passphrase)
    tag = None
    while tag != _FINAL:
        sealed = file.read(_MESSAGE_BYTES + _OVERHEAD_BYTES)
        try:
            message, tag = _pull(state, sealed)
        except CryptoError:
            raise BadBackup("the encrypted backup is damaged or truncated: use another backup") from None
        yield message


def _unlock(file: Joined, passphrase: str) -> _State:
    """Reads from the salt to the empty message, and returns the state that decrypts the rest."""
    if not passphrase:
        raise BadBackup("the backup is encrypted: backup.passphrase (RIVERBUS_BACKUP_PASSPHRASE) must be set")
    salt = file.read(argon2id.SALTBYTES)
    header = file.read(sodium.crypto_secretstream_xchacha20poly1305_HEADERBYTES)
    empty = file.read(_OVERHEAD_BYTES)
    if len(empty) < _OVERHEAD_BYTES:
        raise BadBackup("the encrypted backup is truncated: copy it again, or use another backup")
    state = _State()
    for spelling in _spellings_of(passphrase):
        sodium.crypto_secretstream_xchacha20poly1305_init_pull(state, header, _key_of(spelling, salt))
        with suppress(CryptoError):
            _pull(state, empty)
            return state
    raise BadBackup("backup.passphrase is wrong for this backup, or the backup's first bytes are damaged")
