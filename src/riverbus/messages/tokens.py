"""What a token says, and how a backend makes one. core/access/tokens.py checks it.

A token is a JWT (RFC 7519) that is signed with an app's secret, by HS256, or by the app's identity provider.
"""

from __future__ import annotations

import hmac
from base64 import urlsafe_b64encode
from collections.abc import Sequence
from typing import Annotated

import msgspec

from riverbus import limits

ALGORITHM = "HS256"
_HEADER = b'{"alg":"HS256","typ":"JWT"}'
_Time = Annotated[float, msgspec.Meta(ge=0, le=2**40)]  # seconds since 1970
_NULL = msgspec.Raw(b"null")


class Rights(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """Each right is a name, or a prefix and `*`. `subscribe` and `history` are for channels, the others for streams."""

    read: tuple[str, ...] = ()
    write: tuple[str, ...] = ()
    subscribe: tuple[str, ...] = ()
    stop: tuple[str, ...] = ()
    history: tuple[str, ...] = ()


def is_name_pattern(text: str) -> bool:
    """True for a name, or for a prefix followed by one `*`."""
    return bool(text) and "*" not in text[:-1]


def covers(patterns: Sequence[str], name: str) -> bool:
    """True if one of the patterns is the name itself, or a prefix of the name followed by `*`."""
    return name in patterns or any(each[-1] == "*" and name.startswith(each[:-1]) for each in patterns)


class TokenRules(msgspec.Struct, frozen=True, omit_defaults=True):
    """Which tokens count. Only those of an identity provider can have other rules than these defaults."""

    algorithms: tuple[str, ...] = ("RS256", "ES256", "EdDSA")
    allows_no_audience: bool = False
    ttl_s_max: int = limits.TOKEN_TTL_S_MAX
    bytes_max: int = limits.TOKEN_BYTES_MAX
    rights_max: int = limits.TOKEN_RIGHTS_MAX
    backdated_s: int = 0  # a token was issued so long after its `iat`


STRICT = TokenRules()


class Provider(msgspec.Struct, frozen=True):
    """The identity provider whose tokens an app takes."""

    jwks: str  # a URL, or an absolute path
    issuer: str
    audiences: tuple[str, ...]
    rights: Rights  # templates: see core/access/templates.py
    info: tuple[tuple[str, str], ...] = ()  # the fields of `user_info`, each with the name of its claim
    own_rules: TokenRules | msgspec.UnsetType = msgspec.UNSET  # unset, it is in no frame

    @property
    def rules(self) -> TokenRules:
        return STRICT if self.own_rules is msgspec.UNSET else self.own_rules


class FetchedKeys(msgspec.Struct, frozen=True, array_like=True):
    """A provider's JWKS, as it was `age_s` before the request. `error` says why there is none, or no newer one."""

    document: bytes | None = None
    age_s: _Time = 0.0
    error: str = ""


class Claims(msgspec.Struct, frozen=True, omit_defaults=True):
    """Other claims are ignored."""

    iat: _Time
    exp: _Time
    nbf: _Time = 0
    sub: str | int | None = None
    info: msgspec.Raw = _NULL
    rights: Rights = Rights()

    def member(self) -> bytes:
        """The user as a member of a presence channel: what `channel_data` is to a signature."""
        return msgspec.json.encode({"user_id": self.sub, "user_info": self.info})

    def fault(self, rules: TokenRules = STRICT) -> str | None:
        """Which limit the claims exceed, or None."""
        rights = [right for rights in msgspec.structs.astuple(self.rights) for right in rights]
        if not 0 < self.exp - self.iat <= rules.ttl_s_max + rules.backdated_s:
            return f"the token's exp must be after its iat, by at most {rules.ttl_s_max} s"
        if self.sub is not None and not 0 < len(str(self.sub)) <= limits.WEB_USER_LENGTH_MAX:
            return f"the token's sub must have 1 to {limits.WEB_USER_LENGTH_MAX} characters"
        if "\n" in str(self.sub):  # the path that revokes its tokens could not name it
            return "the token's sub must not have a line break"
        if len(rights) > rules.rights_max:
            return f"the token's rights must have at most {rules.rights_max} names in all, got {len(rights)}"
        if not all(map(is_name_pattern, rights)):
            return "each of the token's rights must be a name, or a prefix with one * at its end"
        return None


def signature_of(secret: str, signed: bytes) -> bytes:
    """A token's third part, for its first two."""
    return _base64(hmac.digest(secret.encode(), signed, "sha256"))


def issue(secret: str, rights: Rights, user: str | int | None, info: object, now_s: float, ttl_s: float) -> str:
    """Makes a token. Raises ValueError if it exceeds a limit.

    It needs no JWT library, so that the Python client adds none to an application.
    """
    if not 1 <= ttl_s <= limits.TOKEN_TTL_S_MAX:
        raise ValueError(f"a token's ttl must be from 1 s to {limits.TOKEN_TTL_S_MAX // 3600} hours, got {ttl_s!r} s")
    about = _NULL if info is None else msgspec.Raw(msgspec.json.encode(info))
    claims = Claims(int(now_s), int(now_s) + int(ttl_s), sub=user, info=about, rights=rights)
    if fault := claims.fault():
        raise ValueError(fault)
    signed = b"%b.%b" % (_base64(_HEADER), _base64(msgspec.json.encode(claims)))
    token = b"%b.%b" % (signed, signature_of(secret, signed))
    if len(token) > limits.TOKEN_BYTES_MAX:
        raise ValueError(
            f"a token must have at most {limits.TOKEN_BYTES_MAX} bytes, got {len(token)}: shorten its rights or info"
        )
    return token.decode()


def _base64(data: bytes) -> bytes:
    return urlsafe_b64encode(data).rstrip(b"=")
