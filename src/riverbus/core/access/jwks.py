"""Reads an identity provider's public keys from its JSON Web Key Set (JWKS, RFC 7517), and verifies signatures.

The algorithm is always determined by the key, and never by the token.

Real key sets often contain more than signing keys, so unusable keys are skipped instead of causing an error. These
include encryption keys, symmetric keys, weak keys, and keys for unsupported algorithms.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from riverbus import limits

if TYPE_CHECKING:
    from jwt import PyJWK

# The algorithms of each type and curve. A key that names none has the first.
_BY_TYPE = {
    ("RSA", None): ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    ("EC", "P-256"): ("ES256",),
    ("EC", "P-384"): ("ES384",),
    ("EC", "P-521"): ("ES512",),
    ("OKP", "Ed25519"): ("EdDSA",),
}
# By their names in a header or a key. RFC 9864 has given EdDSA a second one.
ALGORITHMS = {name: name for names in _BY_TYPE.values() for name in names} | {"Ed25519": "EdDSA"}
SUPPORTED = "RSA, ECDSA or EdDSA"
_PUBLIC_MEMBERS = ("kid", "kty", "crv", "n", "e", "x", "y")
_EXPONENT_BITS_MAX = 32  # a longer one makes each signature slow to verify


class _Jwks(msgspec.Struct):
    keys: list[Any]


class ProviderKey(NamedTuple):
    kid: str  # empty if it has none
    algorithm: str
    text: str  # its public members as JSON, which identify it
    jwk: PyJWK

    def has_signed(self, signed: bytes, signature: bytes) -> bool:
        return self.jwk.Algorithm.verify(signed, self.jwk.key, signature)


class KeySet:
    """The usable keys of one JWKS. It never changes."""

    def __init__(self, document: bytes) -> None:
        """Reads a JWKS. Raises ValueError, which quotes nothing of it."""
        try:
            listed = msgspec.json.decode(document, type=_Jwks).keys
        except ValueError, RecursionError:
            raise ValueError('it is not a JWKS: tokens.jwks must lead to a JSON object with a list "keys"') from None
        self.keys: dict[str, ProviderKey] = {}  # by text
        for members in listed:
            with suppress(ValueError, TypeError):
                key = _read_key(members)
                self.keys[key.text] = key
            if len(self.keys) > limits.JWKS_KEYS_MAX:
                raise ValueError(
                    f"a JWKS must have at most {limits.JWKS_KEYS_MAX} keys for signatures, got {len(self.keys)}"
                )
        self.kids = frozenset(key.kid for key in self.keys.values() if key.kid)
        self.document = f'{{"keys":[{",".join(self.keys)}]}}'.encode()  # with only what was used

    def candidates(self, kid: str, algorithm: str) -> list[ProviderKey]:
        """Returns the keys that may have signed a token with this header."""
        fitting = [key for key in self.keys.values() if key.algorithm == algorithm]
        if kid:
            wanted = kid if kid in self.kids else ""
            fitting = [key for key in fitting if key.kid == wanted]
        return fitting[: limits.JWKS_ATTEMPTS_MAX]


def _read_key(members: object) -> ProviderKey:
    """Reads one key of a JWKS. Raises ValueError or TypeError if it is not usable."""
    import jwt  # it loads `cryptography`, which only servers need. They import it at their start

    if not isinstance(members, Mapping):
        raise TypeError(f"a key of a JWKS must be an object, got {type(members).__name__}")
    stated = {name: value for name, value in members.items() if value is not None}
    public = {name: stated[name] for name in _PUBLIC_MEMBERS if isinstance(stated.get(name), str)}
    possible = _BY_TYPE.get((public.get("kty", ""), public.get("crv")))
    if possible is None:
        raise ValueError(f"a key's kty and crv must be those of {SUPPORTED}")
    algorithm = ALGORITHMS.get(stated.get("alg", possible[0]), "")
    if algorithm not in possible:
        raise ValueError(f"a key's alg must fit its type, got {algorithm!r:.50}")
    if algorithm != possible[0]:
        public["alg"] = algorithm
    if stated.get("use", "sig") != "sig" or "verify" not in stated.get("key_ops", ["verify"]):
        raise ValueError("a key's use must be sig, and its key_ops must have verify")
    try:
        jwk = jwt.PyJWK(public, algorithm)
    except jwt.PyJWTError as error:
        raise ValueError("a key of a JWKS must be a valid JWK (RFC 7517)") from error
    if public["kty"] == "RSA":
        has_usual_size = limits.JWKS_RSA_BITS_MIN <= jwk.key.key_size <= limits.JWKS_RSA_BITS_MAX
        if not has_usual_size or jwk.key.public_numbers().e.bit_length() > _EXPONENT_BITS_MAX:
            raise ValueError(f"an RSA key must have a usual size and exponent, got {jwk.key.key_size} bits")
    return ProviderKey(public.get("kid", ""), algorithm, msgspec.json.encode(public).decode(), jwk)


NO_KEYS = KeySet(b'{"keys":[]}')
