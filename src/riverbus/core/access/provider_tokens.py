"""Verifies a token from an identity provider, and assigns the permissions that the app has configured.

Verification covers the signature, the issuer and the audience. Keys come only from the source in the app's settings, so
the `jku`, `jwk`, `x5u` and `x5c` fields of a token's header are never read.

tokens.py caches the result, and checks the token's validity period and revocations.
"""

from __future__ import annotations

from base64 import urlsafe_b64decode
from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec

from riverbus import limits
from riverbus.core.access.jwks import ALGORITHMS, KeySet
from riverbus.core.access.templates import claim_of, rights_of
from riverbus.messages.pusher import decode_json
from riverbus.messages.refusals import Cause, Reason
from riverbus.messages.tokens import Provider

_KEPT_CLAIMS = ("iat", "exp", "nbf", "sub")
_objects = msgspec.json.Decoder(dict[str, Any])


class UnknownKey(NamedTuple):
    """No known key has signed the token, but a newer one may have. `kid` is empty if the token names none."""

    kid: str


class Verified(NamedTuple):
    key: str  # `ProviderKey.text`
    payload: bytes  # the claims, as a token of the app's own would have them


def verify(provider: Provider, keys: KeySet, token: str) -> Verified | UnknownKey | Reason:
    """Verifies a token of three parts in base64url, and returns what it comes to or why it is refused."""
    try:
        head, payload, signature = (urlsafe_b64decode(part + "==") for part in token.split("."))
        header = decode_json(_objects, head)
        claims = decode_json(_objects, payload)
    except ValueError, RecursionError:
        return Cause.TOKEN_MALFORMED(rule="its header and claims must be JSON objects")
    if fault := _header_fault(header, provider.rules.algorithms):
        return fault
    if claims.get("iss") != provider.issuer:  # before the key, so that another provider's token causes no fetch
        return Cause.PROVIDER_ISSUER_WRONG()
    kid = header.get("kid") or ""
    signed = token.rpartition(".")[0].encode()
    candidates = keys.candidates(kid, ALGORITHMS[header["alg"]])
    key = next((each for each in candidates if each.has_signed(signed, signature)), None)
    if key is None:
        return Cause.PROVIDER_SIGNATURE_WRONG() if kid in keys.kids else UnknownKey(kid)
    audiences = _audiences(claims)
    if not audiences and not provider.rules.allows_no_audience:
        return Cause.PROVIDER_AUDIENCE_MISSING()
    if audiences and not any(each in provider.audiences for each in audiences):
        return Cause.PROVIDER_AUDIENCE_WRONG()
    if claims.get("sub") is None:
        return Cause.PROVIDER_USER_MISSING()
    try:
        return Verified(key.text, _own_claims(provider, claims))
    except RecursionError:
        return Cause.TOKEN_CLAIM_INVALID(claim="claims", rule="not be nested too deeply")


def _header_fault(header: Mapping[str, object], allowed: tuple[str, ...]) -> Reason | None:
    algorithm = header.get("alg")
    if not isinstance(algorithm, str) or ALGORITHMS.get(algorithm) not in allowed:
        return Cause.PROVIDER_ALGORITHM_WRONG(algorithms=", ".join(allowed))
    kid = header.get("kid") or ""
    if "crit" in header or not isinstance(kid, str) or len(kid) > limits.JWKS_KID_LENGTH_MAX:
        return Cause.PROVIDER_HEADER_INVALID(most=limits.JWKS_KID_LENGTH_MAX)
    return None


def _audiences(claims: Mapping[str, object]) -> list[object]:
    """Returns whom a token is for. Cognito's access tokens have only `client_id`, and Clerk's only `azp`."""
    audience = claims.get("aud")
    if audience is None:
        clients = [claims[name] for name in ("client_id", "azp") if claims.get(name) is not None]
        return clients[:1]
    return audience if isinstance(audience, list) else [audience]


def _own_claims(provider: Provider, claims: Mapping[str, object]) -> bytes:
    """Returns a token's times and user, with the rights and info that the app gives it."""
    kept = {name: claims[name] for name in _KEPT_CLAIMS if name in claims}
    info = {field: claim_of(claims, name) for field, name in provider.info}
    rights = rights_of(provider.rights, claims, provider.rules.rights_max)
    return msgspec.json.encode({**kept, "info": info or None, "rights": rights})
