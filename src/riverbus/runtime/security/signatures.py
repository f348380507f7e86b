"""Checks a client's signature in a handshake of TLS 1.3, for all kinds of keys (RFC 8446, section 4.2.3).

ring, which would do that for rustls, lacks P-521, Ed448, and RSA keys that are very long or only for PSS. And rustls
takes no public key from a certificate of X.509 version 1.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec, padding
from cryptography.hazmat.primitives.hashes import SHA256, SHA384, SHA512, HashAlgorithm
from cryptography.x509.oid import PublicKeyAlgorithmOID as Kind


class Scheme(NamedTuple):
    kind: x509.ObjectIdentifier  # of the key
    arguments: tuple[object, ...] = ()  # of its `verify`
    curve: str = ""


def _pss(kind: x509.ObjectIdentifier, digest: HashAlgorithm) -> Scheme:
    return Scheme(kind, (padding.PSS(padding.MGF1(digest), digest.digest_size), digest))


_DIGESTS = (SHA256(), SHA384(), SHA512())
SCHEMES = {  # by their numbers, in order of preference
    0x0403: Scheme(Kind.EC_PUBLIC_KEY, (ec.ECDSA(SHA256()),), "secp256r1"),
    0x0503: Scheme(Kind.EC_PUBLIC_KEY, (ec.ECDSA(SHA384()),), "secp384r1"),
    0x0603: Scheme(Kind.EC_PUBLIC_KEY, (ec.ECDSA(SHA512()),), "secp521r1"),
    0x0807: Scheme(Kind.ED25519),
    0x0808: Scheme(Kind.ED448),
    **{0x0804 + at: _pss(Kind.RSAES_PKCS1_v1_5, digest) for at, digest in enumerate(_DIGESTS)},
    **{0x0809 + at: _pss(Kind.RSASSA_PSS, digest) for at, digest in enumerate(_DIGESTS)},
}
# rustls sends one list for the signatures of handshakes and those in certificates. Only the latter may be PKCS #1 v1.5.
OFFERED = [*SCHEMES, 0x0401, 0x0501, 0x0601]


def verify(certificate: bytes, number: int, message: bytes, signature: bytes) -> None:
    """Raises ValueError unless the certificate's key has signed the message, in the scheme of this number."""
    loaded, scheme = x509.load_der_x509_certificate(certificate), SCHEMES.get(number)
    key: Any = loaded.public_key()
    if scheme is None or (scheme.kind, scheme.curve) != (loaded.public_key_algorithm_oid, _curve_of(key)):
        raise ValueError("wrong signature type: the client must sign with a scheme that fits its certificate's key")
    try:
        key.verify(signature, message, *scheme.arguments)
    except InvalidSignature:
        raise ValueError("bad signature: the client must sign with its certificate's key") from None


def _curve_of(key: object) -> str:
    return key.curve.name if isinstance(key, ec.EllipticCurvePublicKey) else ""
