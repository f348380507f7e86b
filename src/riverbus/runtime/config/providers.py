"""[app.tokens]: the identity provider whose tokens an app takes. text.py describes the keys."""

from __future__ import annotations

import json
from typing import Annotated, Self

from msgspec import UNSET
from pydantic import AfterValidator, BeforeValidator, Field, HttpUrl, ValidationError, ValidationInfo, model_validator

from riverbus import limits
from riverbus.core.access import templates
from riverbus.core.access.jwks import ALGORITHMS
from riverbus.messages.tokens import STRICT, Provider, Rights, TokenRules
from riverbus.runtime.config.units import Address, parse_bytes, parse_duration
from riverbus.runtime.config.users import Section


def _key_source(text: str, known: ValidationInfo) -> str:
    """Checks the URL or path of a JWKS. Whoever can change the keys on their way can be any user."""
    if text.startswith("/"):
        return text
    try:
        url = HttpUrl(text)
    except ValidationError:
        raise ValueError(
            "must be a URL that begins with https://, or the absolute path of a file, got other text"
        ) from None
    is_loopback = Address((url.host or "").strip("[]"), 0).is_loopback
    is_trusted = is_loopback or known.data.get("allow_http")
    if url.scheme != "https" and not is_trusted:
        raise ValueError(
            f"must begin with https://, unless its host is loopback or allow_http is set, got {url.scheme}://"
        )
    if url.username or url.password:
        raise ValueError("must not contain credentials, because this setting is not kept secret")
    return str(url)


def _algorithm(name: str) -> str:
    if name not in ALGORITHMS:
        raise ValueError(f"must be one of {', '.join(ALGORITHMS)}, got {name!r}")
    return ALGORITHMS[name]


def _one_or_more(value: object) -> object:
    return [value] if isinstance(value, str) else value


def _table(value: object) -> object:
    """Reads a table, which is JSON in a variable and on the command line. Null stands for a field's default."""
    if isinstance(value, str):
        try:
            value = json.loads(value)
        except ValueError, RecursionError:
            raise ValueError("must be a table, or a JSON object, got text that is not JSON") from None
    return {name: each for name, each in value.items() if each is not None} if isinstance(value, dict) else value


Text = Annotated[str, Field(min_length=1, max_length=1000)]
Texts = Annotated[tuple[Text, ...], BeforeValidator(_one_or_more)]
Algorithms = Annotated[tuple[Annotated[Text, AfterValidator(_algorithm)], ...], BeforeValidator(_one_or_more)]
Lifetime = Annotated[int, BeforeValidator(parse_duration), Field(ge=1000, le=1000 * limits.PROVIDER_TTL_S_MAX)]
Backdated = Annotated[int, BeforeValidator(parse_duration), Field(ge=0, le=1000 * limits.PROVIDER_BACKDATED_S_MAX)]
Size = Annotated[int, BeforeValidator(parse_bytes), Field(ge=STRICT.bytes_max, le=limits.PROVIDER_BYTES_MAX)]


class RightsSection(Section):
    read: Texts = ()
    write: Texts = ()
    subscribe: Texts = ()
    stop: Texts = ()

    @model_validator(mode="after")
    def _keeps_users_apart(self) -> Self:
        templates.check(self.rights())
        return self

    def rights(self) -> Rights:
        return Rights(self.read, self.write, self.subscribe, self.stop)


class TokensSection(Section):
    allow_http: bool = False  # it stands before `jwks`, whose check reads it
    jwks: Annotated[Text, AfterValidator(_key_source)]
    issuer: Text
    audience: Texts = Field(default=(), max_length=16)
    rights: Annotated[RightsSection, BeforeValidator(_table)]
    info: dict[Text, Text] = Field(default={}, max_length=16)
    allow_no_audience: bool = False
    algorithms: Algorithms = Field(default=STRICT.algorithms, min_length=1, max_length=len(ALGORITHMS))
    max_lifetime: Lifetime = 1000 * STRICT.ttl_s_max
    max_bytes: Size = STRICT.bytes_max
    max_rights: int = Field(default=STRICT.rights_max, ge=1, le=limits.PROVIDER_RIGHTS_MAX)
    backdated: Backdated = 0

    @model_validator(mode="after")
    def _has_audience(self) -> Self:
        if not self.audience and not self.allow_no_audience:
            raise ValueError("audience must be given, unless allow_no_audience is set")
        return self

    def provider(self) -> Provider:
        rules = TokenRules(
            algorithms=self.algorithms,
            allows_no_audience=self.allow_no_audience,
            ttl_s_max=self.max_lifetime // 1000,
            bytes_max=self.max_bytes,
            rights_max=self.max_rights,
            backdated_s=self.backdated // 1000,
        )
        own_rules = UNSET if rules == STRICT else rules
        info = tuple(sorted(self.info.items()))
        return Provider(self.jwks, self.issuer, self.audience, self.rights.rights(), info, own_rules)


TokensTable = Annotated[TokensSection | None, BeforeValidator(_table)]
