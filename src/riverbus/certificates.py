"""Loads certificates and keys from files, for servers and for clients, and says what is wrong with a file.

OpenSSL asks the terminal for the passphrase of an encrypted key. That would stop a running node until somebody types,
so such a key is an error here. Its other errors name neither the file nor the mistake.
"""

from __future__ import annotations

import errno
import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import NoReturn

from riverbus.text_files import read_text

File = str | Path

_OTHER_KEY = ("KEY_TYPE_MISMATCH", "KEY_VALUES_MISMATCH", "NO_CERTIFICATE_ASSIGNED")


class _EncryptedError(Exception):
    pass


def client_context(
    ca: File | None = None, cert: File | None = None, key: File | None = None, *, ca_folder: str | None = None
) -> ssl.SSLContext:
    """Builds the context of every outgoing TLS connection. It checks the server's certificate and the name in it.

    Without `ca` and `ca_folder`, it trusts the system's authorities. Raises ValueError.
    """
    try:
        with _for_openssl(ca) if ca else nullcontext() as ca_file:
            context = ssl.create_default_context(cafile=ca_file, capath=ca_folder)
    except OSError as error:
        raise ValueError(f"{ca}: {_reason(error)}") from None
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    # Python's default refuses a CA without a key usage, as `openssl req -x509` makes it, even if the system trusts it.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if cert is not None:
        load(context, cert, key)
    return context


def load(context: ssl.SSLContext, cert: File, key: File | None = None, ca: File | None = None) -> None:
    """Without `key`, the certificate's file has the key as well. Raises ValueError."""
    try:
        with _for_openssl(cert) as cert_file, _for_openssl(key) if key else nullcontext() as key_file:
            context.load_cert_chain(cert_file, key_file, password=_refuse)
    except (OSError, _EncryptedError) as error:
        raise ValueError(_fault_of(cert, key or cert, error)) from None
    try:
        if ca is not None:
            with _for_openssl(ca) as ca_file:
                context.load_verify_locations(ca_file)
    except OSError as error:
        raise ValueError(f"{ca}: {_reason(error)}") from None


def pem_of(path: File) -> bytes:
    return read_text(path, errors="replace").encode()  # OpenSSL itself writes Latin-1 names around the PEM blocks


@contextmanager
def _for_openssl(path: File) -> Iterator[File]:
    """Yields the path, or that of a private copy without byte order marks, at which OpenSSL skips a certificate."""
    pem = pem_of(path)
    if os.path.isfile(path) and Path(path).read_bytes().replace(b"\r\n", b"\n") == pem:
        yield path
        return
    from riverbus import system  # a client needs it for nothing else

    with system.private_file(pem) as copy:
        yield copy


def _refuse() -> NoReturn:
    raise _EncryptedError


def _fault_of(cert: File, key: File, error: OSError | _EncryptedError) -> str:
    for path, kind in ((cert, "CERTIFICATE"), (key, "PRIVATE KEY")):
        try:
            text = pem_of(path)
        except OSError as unreadable:
            return f"{path}: {_reason(unreadable)}"
        if f"{kind}-----".encode() not in text:
            is_swapped = kind == "CERTIFICATE" and b"PRIVATE KEY-----" in text
            hint = ", but a private key: are the two files swapped?" if is_swapped else ""
            return f"{path} has no {kind.lower()} in PEM format{hint}"
    if isinstance(error, _EncryptedError):
        return f"{key} is encrypted: the key is needed without a passphrase (openssl pkey -in FILE -out NEW)"
    if isinstance(error, ssl.SSLError) and error.reason in _OTHER_KEY:
        return f"{key} is not the key of the first certificate in {cert}"
    return f"{cert}, {key}: {_reason(error)}"


def _reason(error: OSError) -> str:
    if isinstance(error, ssl.SSLError) and error.reason == "NO_CERTIFICATE_OR_CRL_FOUND":
        return "it has no certificate in PEM format"
    if isinstance(error, ssl.SSLError) and "PEM lib" in str(error):
        return "a PEM block is damaged: check that it is complete, and that each BEGIN and END has its own line"
    if error.errno == errno.EILSEQ:
        return f"{error.strerror}, in PEM format"  # it may be DER or PKCS #12
    return error.strerror or str(error)
