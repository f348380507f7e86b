"""Verifies Pusher signatures, which prove that the sender knows an app's secret.

A signature is an HMAC-SHA256 in hexadecimal, and is compared in constant time. Pusher specifies the formats at:

  https://pusher.com/docs/channels/library_auth_reference/auth-signatures/
  https://pusher.com/docs/channels/library_auth_reference/rest-api/#authentication
"""

from __future__ import annotations

import hmac
from collections.abc import Mapping, Sequence
from hashlib import md5

from riverbus._native import hmac_sha256, sorted_query
from riverbus.messages.pusher import App
from riverbus.messages.refusals import Cause, Reason

TIMESTAMP_APART_S = 600
sign = hmac_sha256


def _secret_of(app: App, signature: str, text: str) -> str | None:
    """Returns the secret that has signed the text: the present one, or another that the app accepts. Otherwise None."""
    if not signature.isascii():
        return None
    if hmac.compare_digest(sign(app.secret, text), signature):
        return app.secret
    return next((other for other in app.secrets[1:] if hmac.compare_digest(sign(other, text), signature)), None)


def signer_of(app: App, auth: str, text: str) -> str | None:
    """Returns the secret with which `auth` signs the text, or None.

    `auth` is `KEY:signature`, as an app's backend gives it to a client.
    """
    key, _, signature = auth.partition(":")
    return _secret_of(app, signature, text) if key == app.key else None


def auth_refusal(app: App, auth: str, text: str) -> Reason:
    """Returns why `auth` is not authorized.

    It quotes no part of `auth`: a backend may have mixed up its key and its secret.
    """
    if not auth:
        return Cause.AUTH_MISSING(signed=text)
    if auth.partition(":")[0] != app.key:
        return Cause.AUTH_KEY_WRONG(signed=text)
    return Cause.AUTH_WRONG(signed=text)


def request_refusal(app: App, method: str, paths: Sequence[str], query: dict[str, str], now_s: float) -> Reason | None:
    """Returns why a backend's request is not authentic, or None. `query` has names in lower case, and unescaped values.

    The body's digest is one of the signed values. So a forged request is refused before its body is read.

    `paths` are the spellings of the request's path that a library may have signed, the usual one first.
    """
    for name in ("auth_key", "auth_timestamp", "auth_signature"):
        if name not in query:
            return Cause.SIGNATURE_MISSING(name=name)
    if query["auth_key"] != app.key:
        return Cause.SIGNATURE_KEY_WRONG()
    timestamp = query["auth_timestamp"]
    if not timestamp.isdecimal():
        return Cause.TIMESTAMP_INVALID(got=timestamp)
    if abs(ahead_s := int(timestamp[:20]) - now_s) > TIMESTAMP_APART_S:
        apart = f"{abs(ahead_s):.0f} s {'ahead' if ahead_s > 0 else 'behind'}"
        return Cause.TIMESTAMP_SKEWED(most=TIMESTAMP_APART_S, apart=apart)
    signed = sorted_query(query, "auth_signature")
    for path in paths:
        if _secret_of(app, query["auth_signature"], f"{method}\n{path}\n{signed}") is not None:
            return None
    text = f"{method}\n{paths[0]}\n{signed}"
    return Cause.SIGNATURE_WRONG(signed=text)


def is_signed_body(query: Mapping[str, str], body: bytes) -> bool:
    """True if the body matches the digest in a request's signed query. An empty body needs no digest."""
    if not body and "body_md5" not in query:
        return True
    return query.get("body_md5", "").lower() == md5(body, usedforsecurity=False).hexdigest()
