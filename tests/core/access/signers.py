"""Keys and tokens of an identity provider, made with PyJWT."""

from __future__ import annotations

import json

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from riverbus.messages.tokens import Provider, Rights

CURVES = {"ES256": ec.SECP256R1(), "ES384": ec.SECP384R1(), "ES512": ec.SECP521R1()}
RIGHTS = Rights(read=("runs/{sub}/*",), subscribe=("private-{sub}", "private-{sub}.*", "presence-room"))
PROVIDER = Provider("/keys.json", "https://login.example/", ("bus",), RIGHTS, (("name", "profile.name"),))


class Signer:
    def __init__(self, kid: str | None, algorithm: str = "ES256", bits: int = 2048) -> None:
        self.kid = kid
        self.algorithm = algorithm
        if algorithm.startswith(("RS", "PS")):
            self.key = rsa.generate_private_key(65537, bits)
        elif algorithm in CURVES:
            self.key = ec.generate_private_key(CURVES[algorithm])
        else:
            self.key = ed25519.Ed25519PrivateKey.generate()
        to_jwk = jwt.get_algorithm_by_name(algorithm).to_jwk
        self.jwk = to_jwk(self.key.public_key(), as_dict=True) | {"kid": kid}
        self._private_jwk = jwt.PyJWK(to_jwk(self.key, as_dict=True), algorithm)

    def token(self, now_s: float, header: dict | None = None, **claims: object) -> str:
        """Signs a token. A claim or a field of the header that is None is left out."""
        usual = {"iss": PROVIDER.issuer, "aud": "bus", "sub": "ann", "iat": now_s, "exp": now_s + 3600}
        payload = json.dumps(_stated(usual | claims)).encode()
        fields = _stated({"kid": self.kid, **(header or {})})
        return jwt.api_jws.encode(payload, self._private_jwk, self.algorithm, fields)


def _stated(fields: dict) -> dict:
    return {name: value for name, value in fields.items() if value is not None}


def jwks(*keys: object) -> bytes:
    return json.dumps({"keys": [key.jwk if isinstance(key, Signer) else key for key in keys]}).encode()
