"""The section `[backup]`."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Annotated, Any, Literal, Self, get_args

import msgspec
from pydantic import AfterValidator, BeforeValidator, Field, SecretStr, model_validator

from riverbus import limits
from riverbus.messages.credentials import trim_secret
from riverbus.runtime.config.quantities import Bytes
from riverbus.runtime.config.suspect_settings import Doubt
from riverbus.runtime.config.users import DoubtableSection
from riverbus.runtime.config.variables import read_line
from riverbus.units import format_duration, parse_choice, parse_duration

FILE_SCHEME = "file://"  # before an absolute path: the operator does mean a folder


def without_file_scheme(destination: str) -> str:
    is_file_url = destination.startswith(f"{FILE_SCHEME}/")
    return destination.removeprefix(FILE_SCHEME) if is_file_url else destination


def _destination(text: str) -> str:
    """Checks the form of `backup.to`. Raises ValueError, which never quotes a URL's password."""
    text = without_file_scheme(trim_secret(text))
    is_url = "://" in text or text.lower().startswith("s3:")
    if is_url and "@" in text:
        raise ValueError("must not contain credentials: set backup.access_key and backup.secret_key")
    if not text or (is_url and not re.fullmatch(r"s3://[\w.-]+(/.*)?", text)):
        raise ValueError(f"must be a folder or s3://BUCKET/PREFIX, got {text!r}")
    return text


def _endpoint(text: str) -> str:
    if "@" in text:
        raise ValueError("must not contain credentials: set backup.access_key and backup.secret_key")
    if not re.fullmatch(r"https?://[^\s/]\S*", trim_secret(text)):
        raise ValueError(f"must be a URL such as https://s3.example.com, got {text!r}")
    return trim_secret(text)


def _time_of_day(value: object) -> str:
    """Returns a time as HH:MM. It also takes TOML's own type for times."""
    found = re.fullmatch(r"([01]?[0-9]|2[0-3]):([0-5][0-9])(:00)?", str(value).strip())
    if found is None:
        raise ValueError(f'must be a time of day in UTC, such as "03:00", got {str(value)!r}')
    return f"{found[1]:0>2}:{found[2]}"


def _backup_period(ms: int) -> int:
    least, most = limits.BACKUP_PERIOD_MS_MIN, limits.BACKUP_PERIOD_MS_MAX
    if not least <= ms <= most:
        raise ValueError(f"must be from {format_duration(least)} to {format_duration(most)}, got {format_duration(ms)}")
    return ms


Secret = Literal["passphrase", "access_key", "secret_key", "session_token"]  # each may be in a file
BackupPeriod = Annotated[int, BeforeValidator(parse_duration), AfterValidator(_backup_period)]


class Backup(DoubtableSection):
    """Scheduled backups (docs/operate/backup.md). The commands for backups read this section too."""

    to: Annotated[str, AfterValidator(_destination)] | None = Field(
        default=None,
        description="The destination for scheduled backups: a directory, or s3://BUCKET/PREFIX. By default, no "
        "backups are scheduled.",
    )
    every: BackupPeriod = Field(default=parse_duration("1d"), description="The interval between backups.")
    at: Annotated[str, BeforeValidator(_time_of_day)] = Field(
        default="03:00", description="The time of day, in UTC, from which the backup.every intervals are counted."
    )
    keep: BackupPeriod = Field(
        default=parse_duration("14d"), description="How long a backup is retained. The newest backup never expires."
    )
    room: Bytes = Field(
        default=0, description="The maximum total size of this cluster's backups. 0 chooses the limit automatically."
    )
    passphrase: SecretStr | None = Field(
        default=None,
        min_length=1,
        description="The passphrase that encrypts backups. You need it to restore them. By default, backups are not "
        "encrypted.",
    )
    passphrase_file: Path | None = Field(
        default=None, description="A file that contains the passphrase, as an alternative to backup.passphrase."
    )
    plaintext: bool = Field(
        default=False,
        description="Confirm that an empty passphrase environment variable means no encryption, and is not a mistake.",
    )
    endpoint: Annotated[str, AfterValidator(_endpoint)] | None = Field(
        default=None, description="The URL of an S3-compatible service. Defaults to Amazon S3."
    )
    region: str | None = Field(default=None, min_length=1, description="The region of the S3 bucket.")
    access_key: str | None = Field(default=None, min_length=1, description="The access key ID for the S3 bucket.")
    access_key_file: Path | None = Field(
        default=None, description="A file that contains the access key ID, as an alternative to backup.access_key."
    )
    secret_key: SecretStr | None = Field(
        default=None, min_length=1, description="The secret access key for the S3 bucket."
    )
    secret_key_file: Path | None = Field(
        default=None, description="A file that contains the secret access key, as an alternative to backup.secret_key."
    )
    session_token: SecretStr | None = Field(
        default=None, min_length=1, description="The session token, if the access key is temporary."
    )
    session_token_file: Path | None = Field(
        default=None, description="A file that contains the session token, as an alternative to backup.session_token."
    )
    role: Annotated[bool, BeforeValidator(parse_choice)] = Field(
        default=False,
        description="Use the IAM role of this machine or pod instead of an access key. The role is discovered as in "
        "AWS's own tools.",
    )
    addressing: Annotated[Literal["auto", "path", "virtual"], BeforeValidator(parse_choice)] = Field(
        default="auto",
        description='How S3 requests identify the bucket: "path" in the URL path, "virtual" in the host name, or '
        '"auto".',
    )

    @model_validator(mode="after")
    def _has_whole_key(self) -> Self:
        has_key = self._has("access_key")
        if has_key != self._has("secret_key"):
            raise ValueError("backup.access_key and backup.secret_key must be set together, got only one")
        if self._has("session_token") and not has_key:
            raise ValueError("backup.session_token must come with backup.access_key and backup.secret_key")
        if self.role and has_key:
            raise ValueError("only one of backup.role and backup.access_key must be set, got both")
        return self

    def _has(self, key: Secret) -> bool:
        return getattr(self, key) is not None or getattr(self, f"{key}_file") is not None

    @property
    def is_bucket(self) -> bool:
        return (self.to or "").startswith("s3://")

    @property
    def at_ms(self) -> int:
        """`at`, in milliseconds after midnight."""
        hours, minutes = map(int, self.at.split(":"))
        return (hours * 60 + minutes) * 60_000

    def exported(self) -> dict[str, Any]:
        """Returns the section for another process of this user, with the secrets read. Raises ValueError."""
        values = {name: value for name, value in self if not name.endswith("_file")}
        values |= {key: self.read_secret(key) for key in get_args(Secret)}
        if self.to and not self.is_bucket:
            values["to"] = os.path.abspath(self.to)
        return {"values": values, "doubts": msgspec.to_builtins(self.doubts)}

    @classmethod
    def imported(cls, exported: dict[str, Any]) -> Self:
        """The inverse of `exported`. The values have been validated by the exporting process."""
        doubts = msgspec.convert(exported["doubts"], list[Doubt])
        return cls.model_construct(**exported["values"]).with_doubts(doubts)

    def read_secret(self, key: Secret) -> str | None:
        """Returns a secret, from its setting or its file. Raises ValueError."""
        stated: SecretStr | str | None = getattr(self, key)
        if (path := getattr(self, f"{key}_file")) is None:
            return stated.get_secret_value() if isinstance(stated, SecretStr) else stated
        try:
            return read_line(path)
        except ValueError as error:
            raise ValueError(f"backup.{key}_file: {error}") from None
