"""A private certificate authority. Its certificates have all extensions that `ssl.VERIFY_X509_STRICT` requires."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from riverbus.runtime.config.units import ip_address
from riverbus.text_files import read_text

Key = ec.EllipticCurvePrivateKey

AUTHORITY_DAYS = 20 * 365
PEER_USAGES = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)  # a node both accepts and dials
EDGE_USAGES = (ExtendedKeyUsageOID.SERVER_AUTH,)  # with this, an edge can't dial a peer port
_BACKDATING = timedelta(days=1)  # for machines whose clocks are behind


def new_key() -> Key:
    return ec.generate_private_key(ec.SECP256R1())


def key_pem(key: Key) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def read_key(path: Path) -> Key:
    """Reads a private elliptic curve key from a PEM file. Raises OSError and ValueError."""
    try:
        key = serialization.load_pem_private_key(read_text(path).encode(), password=None)
    except TypeError, ValueError:  # TypeError: it has a passphrase
        key = None
    if not isinstance(key, Key):
        raise ValueError(
            f"{path} must be an elliptic curve key in PEM format without a passphrase, as `riverbus init` wrote it"
        )
    return key


@dataclass(frozen=True)
class CertificateAuthority:
    certificate: x509.Certificate
    key: Key

    @classmethod
    def create(cls, name: str) -> Self:
        key = new_key()
        builder = _builder(name, key, AUTHORITY_DAYS, is_authority=True).issuer_name(_subject(name))
        return cls(builder.sign(key, hashes.SHA256()), key)

    @classmethod
    def read(cls, certificate_file: Path, key_file: Path) -> Self:
        """Reads an authority from the files of its certificate and its key.

        The first file may have other authorities too. Raises OSError and ValueError.
        """
        key = read_key(key_file)
        try:
            certificates = x509.load_pem_x509_certificates(read_text(certificate_file).encode())
        except ValueError:
            raise ValueError(
                f"{certificate_file} has no certificate in PEM format: restore the file that `riverbus init` wrote"
            ) from None
        for certificate in certificates:
            if certificate.public_key() == key.public_key():
                return cls(certificate, key)
        raise ValueError(
            f"{key_file} is not the key of {certificate_file}: restore the pair that `riverbus init` wrote"
        )

    @property
    def pem(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    def issue(
        self,
        name: str,
        key: Key,
        hosts: Sequence[str],
        days: int,
        usages: Sequence[x509.ObjectIdentifier] = PEER_USAGES,
    ) -> bytes:
        """A certificate in PEM format. Raises ValueError if it would outlive the authority."""
        if datetime.now(UTC) + timedelta(days=days) > (end := self.certificate.not_valid_after_utc):
            raise ValueError(
                f"a certificate for {days} days would outlive its authority, which ends on {end:%Y-%m-%d}: lower --days"
            )
        names = [x509.IPAddress(ip) if (ip := ip_address(host)) else x509.DNSName(host) for host in hosts]
        return (
            _builder(name, key, days, is_authority=False)
            .issuer_name(self.certificate.subject)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key()), critical=False)
            .add_extension(x509.SubjectAlternativeName(dict.fromkeys(names)), critical=False)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .sign(self.key, hashes.SHA256())
            .public_bytes(serialization.Encoding.PEM)
        )


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _builder(name: str, key: Key, days: int, *, is_authority: bool) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    usage = x509.KeyUsage(
        digital_signature=not is_authority,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .subject_name(_subject(name))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _BACKDATING)
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.BasicConstraints(ca=is_authority, path_length=0 if is_authority else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
