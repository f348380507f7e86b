"""[app.tokens]: the identity provider whose tokens an app takes. text.py describes the keys."""

from __future__ import annotations

import json
from typing import Annotated, Self

from pydantic import AfterValidator, BeforeValidator, Field, HttpUrl, ValidationError, model_validator

from riverbus.core.access import templates
from riverbus.messages.tokens import Provider, Rights
from riverbus.runtime.config.units import Address
from riverbus.runtime.config.users import Section


def _key_source(text: str) -> str:
    """Checks the URL or path of a JWKS. Whoever can change the keys on their way can be any user."""
    if text.startswith("/"):
        return text
    try:
        url = HttpUrl(text)
    except ValidationError:
        raise ValueError("must be a URL that begins with https://, or the absolute path of a file") from None
    is_loopback = Address((url.host or "").strip("[]"), 0).is_loopback
    if url.scheme != "https" and not is_loopback:
        raise ValueError("must begin with https://, unless its host is loopback")
    if url.username or url.password:
        raise ValueError("must have no login: the keys are public, and so is this setting")
    return str(url)


def _one_or_more(value: object) -> object:
    return [value] if isinstance(value, str) else value


def _table(value: object) -> object:
    """Reads a table, which is JSON in a variable and on the command line. Null stands for a field's default."""
    if isinstance(value, str):
        try:
            value = json.loads(value)
        except (ValueError, RecursionError):
            raise ValueError("must be a table, or a JSON object") from None
    return {name: each for name, each in value.items() if each is not None} if isinstance(value, dict) else value


Text = Annotated[str, Field(min_length=1, max_length=1000)]
Texts = Annotated[tuple[Text, ...], BeforeValidator(_one_or_more)]


class RightsSection(Section):
    read: Texts = ()
    write: Texts = ()
    subscribe: Texts = ()

    @model_validator(mode="after")
    def _keeps_users_apart(self) -> Self:
        templates.check(self.rights())
        return self

    def rights(self) -> Rights:
        return Rights(self.read, self.write, self.subscribe)


class TokensSection(Section):
    jwks: Annotated[Text, AfterValidator(_key_source)]
    issuer: Text
    audience: Texts = Field(min_length=1, max_length=16)
    rights: Annotated[RightsSection, BeforeValidator(_table)]
    info: dict[Text, Text] = Field(default={}, max_length=16)

    def provider(self) -> Provider:
        return Provider(self.jwks, self.issuer, self.audience, self.rights.rights(), tuple(sorted(self.info.items())))


TokensTable = Annotated[TokensSection | None, BeforeValidator(_table)]
