"""The configuration's users and certificates. sections.py has the other sections."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, SecretStr, model_validator

from riverbus.core.access.rules import RuleError, bytes_of, checked_name, hashed, merged, read_user
from riverbus.runtime.config.passwords import Slow, canonical, read_slow
from riverbus.runtime.config.suspect_settings import Doubt
from riverbus.text_files import read_text
from riverbus.units import parse_choice

ALL_PERMISSIONS = "~* &* +@all"


class Section(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True, hide_input_in_errors=True)


class DoubtableSection(Section):
    """A section whose settings can be in doubt. Two with different doubts are not equal."""

    _doubts: tuple[Doubt, ...] = ()

    @property
    def doubts(self) -> tuple[Doubt, ...]:
        return self._doubts

    def with_doubts(self, doubts: Iterable[Doubt]) -> Self:
        section = self.model_copy()
        section._doubts = tuple(doubts)
        return section


class Tls(Section):
    cert: Path | None = Field(
        default=None, description="A PEM file with the certificate chain. Setting this file enables TLS."
    )
    key: Path | None = Field(default=None, description="A PEM file with the certificate's private key.")
    ca: Path | None = Field(
        default=None,
        description="A PEM file with CA certificates. If set, the other side must present a certificate signed by "
        "one of these CAs.",
    )

    @property
    def is_on(self) -> bool:
        return self.cert is not None


class ClientTls(Tls):
    client_certificates: Annotated[Literal["required", "optional"], BeforeValidator(parse_choice)] = Field(
        default="required",
        description='When tls.ca is set, "required" refuses clients that have no certificate, and "optional" admits '
        "them.",
    )

    @property
    def asks_for_certificates(self) -> bool:
        """True if every client needs a certificate."""
        return self.ca is not None and self.client_certificates == "required"


class GatewayTls(Tls):
    ca: Path | None = Field(
        default=None,
        description="A PEM file with CA certificates. An edge uses them to verify its upstream nodes, and defaults "
        "to the system's CAs. On a node, this setting requires edges to present a certificate signed by "
        "one of these CAs.",
    )


class User(Section):
    """A configured user, with passwords and ACL rules.

    A password is plain text, or "sha256:" with hex digits, or the text that `riverbus config password` prints.
    """

    name: str = Field(default="default", min_length=1)
    password: SecretStr | None = Field(default=None, min_length=1)
    passwords: tuple[Annotated[SecretStr, Field(min_length=1)], ...] = ()  # several, for example during a change
    rules: str = ALL_PERMISSIONS  # Redis ACL rules: what the user may do. Only `default` may omit them
    enabled: bool = True

    @model_validator(mode="after")
    def _is_whole(self) -> Self:
        words = self.rules.split()
        if any(word[:1] in (">", "<", "#", "!") for word in words):
            raise ValueError(
                "rules must hold no password (a word that begins with >, <, # or !): use password or passwords"
            )
        if {word.lower() for word in words} & {"on", "off", "reset", "resetpass"}:
            raise ValueError("on, off, reset and resetpass are not allowed in rules: use enabled and password")
        if not self._texts() and not self.is_nopass and self.enabled:
            raise ValueError("give a password, or the rule nopass if the user needs none")
        if self._texts() and self.is_nopass:
            raise ValueError("a user must have either a password or the rule nopass, got both")
        if len([text for text in self._texts() if text.startswith("scrypt:")]) > 1:
            raise ValueError("a user must have at most one scrypt: password, got several")
        self.slow()
        if self.name != "default" and "rules" not in self.model_fields_set:
            raise ValueError(
                f"rules must be set for the user {self.name!r}: write what it may do, such as "
                f'rules = "~jobs:* &news.* +@all -@dangerous", or rules = "{ALL_PERMISSIONS}" for all permissions'
            )
        return self

    @property
    def is_nopass(self) -> bool:
        return "nopass" in self.rules.lower().split()

    def _texts(self) -> list[str]:
        given = [*self.passwords] if self.password is None else [self.password, *self.passwords]
        return [canonical(each.get_secret_value()) for each in given]

    def plain(self) -> list[str]:
        """The passwords in plain text."""
        return [text for text in self._texts() if not text.startswith(("sha256:", "scrypt:"))]

    def digests(self) -> list[str]:
        """The SHA-256 digests."""
        return [text.removeprefix("sha256:") for text in self._texts() if text.startswith("sha256:")]

    def slow(self) -> Slow | None:
        """The hash that `riverbus config password` made, or None. Raises ValueError."""
        return next((read_slow(text) for text in self._texts() if text.startswith("scrypt:")), None)


def read_acl_file(path: Path) -> list[User]:
    """Reads a Redis ACL file, or the output of ACL LIST.

    Raises OSError, or ValueError with the line's number. That quotes no word, as any may be part of a password.
    """
    users = []
    for number, line in enumerate(bytes_of(read_text(path)).splitlines(), 1):
        words = line.split()
        if not words or words[0].startswith(b"#"):
            continue
        if words[0] != b"user" or len(words) < 2:
            raise ValueError(f"line {number}: must have the form `user NAME RULE...`")
        try:
            users.append(_user_of(words[1], words[2:]))
        except RuleError as error:
            raise ValueError(f"line {number}: {error.reason.partition(' starting at ')[0]}") from None
    return users


def _user_of(name: bytes, rules: list[bytes]) -> User:
    texts = [hashed(rule) for rule in merged(rules)]
    user = read_user(checked_name(name), texts)
    grants: list[str] = []  # as they were written, so that their names are checked like those of [[user]]
    for text in texts:
        if text.lower() == "reset":
            grants.clear()
        elif text[0] not in "#!" and text.lower() not in ("on", "off", "nopass", "resetpass"):
            grants.append(text)
    return User(
        name=user.name,
        passwords=tuple(SecretStr(f"sha256:{digest}") for digest in user.hashes),
        rules=" ".join(["nopass"] * user.is_nopass + grants),
        enabled=user.is_on and (user.is_nopass or bool(user.hashes)),
    )
