"""Checks a token (messages/tokens.py) for an app at a given time, and returns a `Grant` or the reason for rejection.

The request's URL selects the app, and the app's secret or its identity provider's key determines the algorithm. A
rejection reason never quotes any part of the token.

Repeated bad tokens must be cheap to reject. A forged token costs one HMAC, and is never parsed or cached. The contents
of a correctly signed token are cached, even if the token is rejected. The time, the secret and the revocations are
checked on every use, so the cache never returns a stale result.

A token from an identity provider (provider_tokens.py) is more expensive to verify, so the result is cached even for a
forged token. That result is valid only for the current settings and keys. core/pusher/token_waits.py obtains the result
before the token is used.
"""

from __future__ import annotations

import hmac
import re
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import TypeAlias

import msgspec

from riverbus import limits
from riverbus.core.access.jwks import NO_KEYS, KeySet
from riverbus.core.access.provider_tokens import UnknownKey, Verified, verify
from riverbus.core.access.revocations import WHOLE_TOKEN, Revocations, long_term
from riverbus.messages.pusher import App, decode_json
from riverbus.messages.refusals import Cause, Reason
from riverbus.messages.tokens import ALGORITHM, STRICT, Claims, Provider, Rights, covers, signature_of

# The secret also signs Pusher's strings, parts of which a client chooses. Each of those has a colon or a newline.
_SHAPE = re.compile(r"[\w-]+\.[\w-]+\.[\w-]*", re.ASCII)
_CLAIM = re.compile(
    r"`\$\.(iat|exp|nbf|sub|info|rights(?:\.read|\.write|\.subscribe|\.stop|\.history)?)|required field `(iat|exp)`"
)
_TIMES = ("iat", "exp", "nbf")
_EXPECTED = {
    **dict.fromkeys([f"rights.{right}" for right in Rights.__struct_fields__], "a list of strings"),
    "sub": "a string or an integer",
    "info": "JSON",
    "rights": "an object with only read, write, stop, subscribe and history",
}
_GRANT_BYTES, _RIGHT_BYTES = 800, 64  # the memory of a cached grant, beside its text
_claims = msgspec.json.Decoder(Claims)


class Grant(msgspec.Struct, frozen=True, eq=False, gc=False):
    """What a signed token allows. Names are the app's own, without its prefix."""

    app_id: str
    secret: str  # the one that signed it, or the text of the provider's key
    claims: Claims
    provider: Provider | None = None  # the settings that gave it its rights

    def __repr__(self) -> str:
        return f"Grant(app_id={self.app_id!r}, user={self.user!r})"

    @property
    def user(self) -> str | None:
        return None if self.claims.sub is None else str(self.claims.sub)

    @property
    def can_write(self) -> bool:
        """True if the token may write any stream. Such a token must not be in a URL."""
        return bool(self.claims.rights.write)

    def may_read(self, name: str) -> bool:
        return covers(self.claims.rights.read, name)

    def may_write(self, name: str) -> bool:
        return covers(self.claims.rights.write, name)

    def may_stop(self, name: str) -> bool:
        return self.may_write(name) or covers(self.claims.rights.stop, name)

    def may_subscribe(self, name: str) -> bool:
        return covers(self.claims.rights.subscribe, name)

    def may_read_history(self, name: str) -> bool:
        return covers(self.claims.rights.history, name)

    def is_revoked(self, table: Revocations, scopes: Sequence[str] = WHOLE_TOKEN) -> bool:
        """True if its user's access was taken away since it was issued: as a whole, or else for one of `scopes`."""
        if not table.memory or (user := self.user) is None:
            return False
        return any(table.refuses(app_id, user, issued_s, scopes) for app_id, issued_s in self._issued())

    def predates_removal(self, table: Revocations, name: str) -> bool:
        """True if any user was removed from the channel since it was issued."""
        return table.stamp > 0 and any(at <= table.last_withdrawal(app_id, name)[1] for app_id, at in self._issued())

    def _issued(self) -> list[tuple[str, int]]:
        """Returns the app ids of the rows that can refuse it, each with its second of issue in the terms of those."""
        issued_s = int(self.claims.iat) + (0 if self.provider is None else self.provider.rules.backdated_s)
        if self.claims.exp - issued_s > limits.TOKEN_TTL_S_MAX:
            return [(self.app_id, issued_s), long_term(self.app_id, issued_s)]
        return [(self.app_id, issued_s)]


_CacheKey: TypeAlias = tuple[str, str | tuple[Provider, KeySet], str]  # the app's id, what verifies it, and the token
_Verdict: TypeAlias = Grant | UnknownKey | Reason


class Tokens:
    """Checks tokens, and caches what the signed ones say.

    Each process has one: `PusherService.tokens`. `now_s` is the time since 1970.
    """

    def __init__(
        self, revocations: Callable[[], Revocations], keys_of: Callable[[str], KeySet] = lambda _: NO_KEYS
    ) -> None:
        self._keys_of = keys_of
        self._revocations = revocations
        self._known = OrderedDict[_CacheKey, _Verdict]()  # the oldest first
        self.held_bytes = 0

    def check(self, app: App, token: str, now_s: float, is_in_url: bool = False) -> Grant | Reason:
        """Verifies a token, and returns its grant or why it is refused.

        Proxies log URLs, so a token in one may only read.
        """
        rules = STRICT if app.provider is msgspec.UNSET else app.provider.rules
        if len(token) > rules.bytes_max:
            return Cause.TOKEN_TOO_LARGE(most=rules.bytes_max, got=len(token))
        if _SHAPE.fullmatch(token) is None:
            return Cause.TOKEN_MALFORMED(rule="three parts in base64url, with dots between them")
        secret = _signer(app, token)
        found = self._by_provider(app, token) if secret is None else self._by_secret(app, secret, token)
        if isinstance(found, UnknownKey):
            return Cause.PROVIDER_KEY_UNKNOWN()
        if isinstance(found, Reason):
            return found
        for claim, time_s in (("iat", found.claims.iat), ("nbf", found.claims.nbf)):
            if time_s > now_s + limits.TOKEN_AHEAD_S:
                return Cause.TOKEN_AHEAD(claim=claim, most=limits.TOKEN_AHEAD_S)
        exposure = _exposure(found) if is_in_url else None
        return self.lapse(app, found, now_s) or exposure or found

    def lapse(self, app: App | None, grant: Grant, now_s: float) -> Reason | None:
        """Returns why a grant no longer holds, or None. `app` is as it is configured now, or None if it is gone."""
        if app is None or app.id != grant.app_id or (grant.provider is None and grant.secret not in app.secrets):
            return Cause.TOKEN_SECRET_REMOVED()
        if grant.provider is not None:
            if grant.provider != app.provider:
                return Cause.PROVIDER_CHANGED()
            if grant.secret not in self._keys_of(grant.provider.jwks).keys:
                return Cause.PROVIDER_KEY_REMOVED()
        if now_s >= grant.claims.exp:
            return Cause.TOKEN_EXPIRED()
        if grant.is_revoked(self._revocations()):
            return Cause.TOKEN_REVOKED()
        return None

    def is_of_provider(self, app: App, token: str) -> bool:
        """True if only the keys of the app's identity provider can verify this text."""
        if app.provider is msgspec.UNSET or len(token) > app.provider.rules.bytes_max:
            return False
        return _SHAPE.fullmatch(token) is not None and _signer(app, token) is None

    def is_cached(self, app: App, token: str) -> bool:
        """True if a provider's token was verified with the present keys."""
        assert app.provider is not msgspec.UNSET
        return (app.id, (app.provider, self._keys_of(app.provider.jwks)), token) in self._known

    def missing_kid(self, app: App, token: str) -> str | None:
        """Verifies a provider's token. Returns its `kid` if only a newer key could have signed it, or else None."""
        found = self._by_provider(app, token)
        return found.kid if isinstance(found, UnknownKey) else None

    def _by_secret(self, app: App, secret: str, token: str) -> _Verdict:
        if not app.is_local and len(secret.encode()) < limits.TOKEN_SECRET_BYTES_MIN:
            return Cause.SECRET_TOO_SHORT(least=limits.TOKEN_SECRET_BYTES_MIN)
        key = app.id, secret, token
        if (found := self._known.get(key)) is None:
            found = _read(*key)
            self._keep(key, found)
        return found

    def _by_provider(self, app: App, token: str) -> _Verdict:
        if app.provider is msgspec.UNSET:
            return Cause.TOKEN_SIGNATURE_WRONG()
        keys = self._keys_of(app.provider.jwks)
        key = app.id, (app.provider, keys), token
        if (found := self._known.get(key)) is None:
            read = verify(app.provider, keys, token)
            found = _grant(app.id, read.key, read.payload, app.provider) if isinstance(read, Verified) else read
            self._keep(key, found)
        return found

    def _keep(self, key: _CacheKey, found: _Verdict) -> None:
        """Caches what a token says, and evicts the oldest tokens if the cache is full."""
        self._known[key] = found
        self.held_bytes += _weight(key[2], found)
        while self.held_bytes > limits.TOKEN_CACHE_BYTES:
            (_, _, token), dropped = self._known.popitem(last=False)
            self.held_bytes -= _weight(token, dropped)


def is_token(auth: str) -> bool:
    """True if `auth` has the form of a token, and not that of a signature, `KEY:HEX`."""
    return "." in auth and ":" not in auth


def bearer_of(authorization: bytes) -> bytes | None:
    """Returns the credential of an Authorization header, or None if its scheme is not Bearer."""
    return authorization[7:].strip() if authorization[:7].lower() == b"bearer " else None


def _exposure(grant: Grant) -> Reason | None:
    """Returns why a token must not be in a URL, or None."""
    if grant.can_write:
        return Cause.TOKEN_IN_URL(right="write") if grant.provider is None else Cause.PROVIDER_TOKEN_IN_URL()
    return Cause.TOKEN_IN_URL(right="stop") if grant.claims.rights.stop else None


def _signer(app: App, token: str) -> str | None:
    """Returns the app's secret that signed the token, or None.

    PyJWT parses a token before it verifies it, which costs far more than this.
    """
    signed, _, signature = token.encode().rpartition(b".")
    for secret in app.secrets:
        if hmac.compare_digest(signature_of(secret, signed), signature):
            return secret
    return None


def _read(app_id: str, secret: str, token: str) -> Grant | Reason:
    """Parses a signed token, and returns its grant or why it is invalid.

    PyJWT verifies the header and the signature. Its check of claims would read the clock, so that is done here.
    """
    import jwt  # it loads `cryptography`, which only servers need. They import it at their start

    # HMAC pads a key with zeros itself. So this changes no signature, and PyJWT does not warn of the built-in secret.
    padded = secret.encode().ljust(limits.TOKEN_SECRET_BYTES_MIN, b"\0")
    try:
        key = jwt.PyJWK(jwt.algorithms.HMACAlgorithm.to_jwk(padded, as_dict=True), ALGORITHM)
        parts = jwt.api_jws.decode_complete(token, key, [ALGORITHM])
    except jwt.InvalidKeyError:
        return Cause.SECRET_IS_PUBLIC_KEY()
    except jwt.PyJWTError:
        parts = None
    if parts is None or "crit" in parts["header"]:
        return Cause.TOKEN_HEADER_INVALID()
    return _grant(app_id, secret, parts["payload"])


def _grant(app_id: str, secret: str, payload: bytes, provider: Provider | None = None) -> Grant | Reason:
    """Parses the claims of a verified token, and returns its grant or why they are invalid."""
    try:
        payload.decode()  # other clients get `info` as it is
        claims = decode_json(_claims, payload)
    except (ValueError, RecursionError) as error:
        if (named := _CLAIM.search(str(error))) is None:
            return Cause.TOKEN_CLAIM_INVALID(claim="claims", rule="be a JSON object")
        claim = named[1] or named[2]
        if claim in _TIMES:
            return Cause.TOKEN_TIME_INVALID(claim=claim)
        return Cause.TOKEN_CLAIM_INVALID(claim=claim, rule=f"be {_EXPECTED[claim]}")
    rules = STRICT if provider is None else provider.rules
    if fault := claims.fault(rules):
        return Cause.TOKEN_OVER_LIMIT(problem=fault)
    return Grant(app_id, secret, claims, provider)


def _weight(token: str, found: _Verdict) -> int:
    """Estimates the bytes that a token takes in the cache."""
    rights = msgspec.structs.astuple(found.claims.rights) if isinstance(found, Grant) else ()
    return _GRANT_BYTES + 3 * len(token) + sum(_RIGHT_BYTES + 2 * len(name) for names in rights for name in names)
