"""Reads a Redis ACL file, or the output of ACL LIST, into users of the configuration."""

from __future__ import annotations

from pathlib import Path

from pydantic import SecretStr

from riverbus.core.access.rules import RuleError, bytes_of, checked_name, hashed, merged, read_user
from riverbus.runtime.config.users import User
from riverbus.text_files import read_text


def read_acl_file(path: Path) -> list[User]:
    """Raises OSError, or ValueError with the line's number. That quotes no word, as any may be part of a password."""
    users = []
    for number, line in enumerate(bytes_of(read_text(path)).splitlines(), 1):
        words = line.split()
        if not words or words[0].startswith(b"#"):
            continue
        if words[0] != b"user" or len(words) < 2:
            raise ValueError(f"line {number}: write `user NAME RULE...`")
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
