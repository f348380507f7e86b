"""Parses and prints Redis ACL rules.

The rules and error messages match Redis 7.2 (https://redis.io/docs/management/security/acl/).

Every replica must build the same user from the same rules, even if the replicas run different releases. A `User`
therefore stores its rules in a canonical form that does not depend on which commands exist. For example, `+get` and
`-@dangerous` are stored unexpanded and in order. rights.py computes what the rules allow, and `check_names` detects
unknown commands at the point where a client submits the rules.

Passwords are stored as SHA-256 digests, so the caller must first convert a `>secret` rule with `hashed`.

Applying the output of `rules_of` to a new user produces a user that is equal to the original.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import starmap
from typing import Protocol

from riverbus.commands import ACL_CATEGORIES, READ, WRITE, without_password
from riverbus.commands.unsupported import FOREIGN_CATEGORIES, FOREIGN_CONTAINERS, is_foreign
from riverbus.limits import ACL_NAME_BYTES_MAX, ACL_USER_BYTES_MAX

_ALL_DBS = re.compile(rb"(?:(?<=^\()| )alldbs(?= |\)$)", re.IGNORECASE)  # in a selector
_ACCESS_BY_LETTERS = {"R": READ, "W": WRITE, "RW": READ | WRITE, "WR": READ | WRITE}
_HASH_DIGITS = 64
_HEXADECIMAL = frozenset("0123456789abcdef")


class RuleError(Exception):
    """A rule can't be applied. The text is Redis' reason, and `rule` is the wrong rule (never a password)."""

    def __init__(self, rule: str, reason: str) -> None:
        super().__init__(reason)
        self.rule = rule
        self.reason = reason

    def describe(self) -> str:
        """Returns the text of ACL SETUSER's error: on one line, and cut."""
        about = f"Error in ACL SETUSER modifier '{one_line(self.rule)}': " if self.rule else ""
        return f"ERR {about}{one_line(self.reason, 512)}"


class CommandNames(Protocol):
    """The commands that exist, for `check_names`."""

    def has_command(self, name: str) -> bool: ...

    def has_subcommands(self, name: str) -> bool: ...


@dataclass(slots=True)
class Selector:
    """One set of grants, in order: a command must be allowed whole by one of a user's selectors."""

    is_allkeys: bool = False
    keys: dict[bytes, int] = field(default_factory=dict)  # pattern -> READ, WRITE or both
    is_allchannels: bool = False
    channels: dict[bytes, None] = field(default_factory=dict)
    is_allcommands: bool = False  # whether the command rules begin with all commands, or with none
    commands: list[str] = field(default_factory=list)  # "+get", "-@read", "+client|list", in order

    def describe_commands(self) -> str:
        return " ".join(["+@all" if self.is_allcommands else "-@all", *self.commands])

    def describe_keys(self) -> str:
        return "~*" if self.is_allkeys else " ".join(starmap(_describe_key, self.keys.items()))

    def describe_channels(self) -> str:
        return "&*" if self.is_allchannels else " ".join("&" + text_of(each) for each in self.channels)

    def describe(self) -> str:
        channels = self.describe_channels()
        if not self.is_allchannels:
            channels = "resetchannels " + channels if channels else "resetchannels"
        return " ".join(part for part in (self.describe_keys(), channels, self.describe_commands()) if part)


@dataclass(slots=True)
class User:
    name: str
    is_on: bool = False
    is_nopass: bool = False
    hashes: dict[str, None] = field(default_factory=dict)  # SHA-256, hexadecimal
    root: Selector = field(default_factory=Selector)
    selectors: list[Selector] = field(default_factory=list)
    # These two are 0 for a configured user, and below level 10.
    created: int = field(default=0, compare=False)  # a log index: it differs from that of a deleted user of this name
    version: int = field(default=0, compare=False)  # counts its changes

    def flags(self) -> list[str]:
        return ["on" if self.is_on else "off"] + ["nopass"] * self.is_nopass

    def describe(self) -> str:
        """Returns the user's line of ACL LIST."""
        return " ".join(["user", self.name, *rules_of(self)])

    def copy(self) -> User:
        return read_user(self.name, rules_of(self))


def _describe_key(pattern: bytes, access: int) -> str:
    if access == READ | WRITE and pattern == b"*":
        return "%RW~*"  # `~*` would be read as allkeys
    return {READ: "%R~", WRITE: "%W~", READ | WRITE: "~"}[access] + text_of(pattern)


def text_of(pattern: bytes) -> str:
    """Decodes any bytes to a text from which `bytes_of` gets them back."""
    return pattern.decode("utf-8", "surrogateescape")


def one_line(text: str, characters_max: int = 128) -> str:
    """Cuts a text to a length, and replaces its line breaks and null characters by spaces."""
    return text[:characters_max].translate({13: " ", 10: " ", 0: " "})


def bytes_of(pattern: str) -> bytes:
    return pattern.encode("utf-8", "surrogateescape")


def default_user() -> User:
    """Returns the user `default` of a new bus, who may do everything without a password."""
    return read_user("default", ["on", "nopass", "~*", "&*", "+@all"])


def rules_of(user: User) -> list[str]:
    """Returns the canonical rules that turn a new user into this one."""
    root = user.root.describe().split(" ")
    return [*user.flags(), *("#" + each for each in user.hashes), *root, *(f"({s.describe()})" for s in user.selectors)]


def read_user(name: str, rules: Iterable[str]) -> User:
    """Makes a new user from these rules. Raises RuleError."""
    user = User(name)
    for rule in rules:
        apply_rule(user, rule)
    return user


def changed(user: User, rules: Iterable[str]) -> User:
    """Returns a copy of the user with these rules applied. Raises RuleError."""
    new = read_user(user.name, [*rules_of(user), *rules])
    check_size(len(new.describe()))
    return new


def check_size(size: int) -> None:
    """Raises RuleError if the rules of a user, or of one command, take too many bytes."""
    if size > ACL_USER_BYTES_MAX:
        raise RuleError("", f"the user's rules would take more than {ACL_USER_BYTES_MAX} bytes")


def checked_name(name: bytes) -> str:
    """Decodes a user's name. Raises RuleError unless it can stand in a line of ACL LIST or CLIENT LIST."""
    try:
        text = name.decode()
    except UnicodeDecodeError:
        raise RuleError("", "Usernames must be UTF-8") from None
    if any(each.isspace() or each == "\0" for each in text):
        raise RuleError("", "Usernames can't contain spaces or null characters")
    if not text or not text.isprintable() or len(name) > ACL_NAME_BYTES_MAX:
        raise RuleError("", f"Usernames must be printable, and of 1 to {ACL_NAME_BYTES_MAX} bytes, got {text[:50]!r}")
    return text


# --- rules that come from a client ------------------------------------------------------------------------------------


def merged(rules: Iterable[bytes]) -> list[bytes]:
    """Joins a selector that came as several arguments, `(~a` and `+get)`, into one rule. Raises RuleError.

    It drops Valkey's `alldbs`, which holds for every user here.
    """
    whole: list[bytes] = []
    open_rule: bytes | None = None
    for rule in rules:
        if open_rule is not None:
            open_rule += b" " + rule
        elif rule.startswith(b"(") and not rule.endswith(b")"):
            open_rule = rule
        else:
            whole.append(rule)
            continue
        if rule.endswith(b")"):
            whole.append(open_rule)
            open_rule = None
    if open_rule is not None:
        raise RuleError("", f"Unmatched parenthesis in acl selector starting at '{text_of(open_rule)}'.")
    return [_ALL_DBS.sub(b"", rule) if rule[:1] == b"(" else rule for rule in whole if rule.lower() != b"alldbs"]


def hashed(rule: bytes) -> str:
    """Returns the rule as text; a password that it adds or removes is replaced by its digest."""
    return text_of(without_password(rule))


def check_names(rules: Iterable[str], names: CommandNames) -> None:
    """Raises RuleError for a command or category that doesn't exist here."""
    for rule in rules:
        if rule.startswith("(") and rule.endswith(")"):
            try:
                check_names(_inner(rule), names)
            except RuleError as error:
                raise RuleError(rule, error.reason) from None
        elif rule[:1] in ("+", "-"):
            _check_name(rule, names)


def check_names_in_turn(user: User, rules: Iterable[str], names: CommandNames) -> None:
    """Raises RuleError about the first wrong rule, if any rule names an unknown command or category.

    Redis stops at the first wrong rule. If all names are right, other faults are found when the rules are applied.
    """
    rules = list(rules)
    try:
        check_names(rules, names)
    except RuleError:
        copy = user.copy()
        for rule in rules:
            if rule.startswith("(") and rule.endswith(")"):
                _selector_of(rule, names)
            else:
                check_names([rule], names)
                apply_rule(copy, rule)
        raise


def _selector_of(rule: str, names: CommandNames | None = None) -> Selector:
    """Reads a rule in parentheses. With `names`, it checks the names in it, too."""
    selector = Selector()
    for each in _inner(rule):
        try:
            if names is not None:
                check_names([each], names)
            _apply_grant(selector, each)
        except RuleError as error:
            raise RuleError(rule, error.reason) from None
    return selector


def _check_name(rule: str, names: CommandNames) -> None:
    """Raises RuleError unless a `+` or `-` rule names a known command, a category or a valid first argument."""
    name = rule[1:].lower()
    if name.startswith("@"):
        if name[1:] not in (*ACL_CATEGORIES, *FOREIGN_CATEGORIES, "all"):
            raise RuleError(rule, "Unknown command or category name in ACL")
        return
    if names.has_command(name) or is_foreign(name):
        return
    command, _, rest = name.partition("|")
    if rule[0] == "+" and rest and (names.has_command(command) or is_foreign(command)):
        if "|" in rest:
            raise RuleError(rule, "Allowing first-arg of a subcommand is not supported")
        if bytes_of(rule.lower()) != bytes_of(rule).lower():  # it would be stored as another argument
            raise RuleError(rule, "A first argument can have no capital letters outside ASCII")
        if not names.has_subcommands(command) and command not in FOREIGN_CONTAINERS:
            return
    raise RuleError(rule, "Unknown command or category name in ACL")


def _inner(selector_rule: str) -> list[str]:
    """Returns the rules between a selector's parentheses."""
    return [each for each in selector_rule[1:-1].split(" ") if each]


# --- applying rules ---------------------------------------------------------------------------------------------------


def apply_rule(user: User, rule: str) -> None:
    """Applies one rule. If it raises RuleError, a part of the user may have changed: see `changed`."""
    match word := rule.lower():
        case "on" | "off":
            user.is_on = word == "on"
        case "nopass" | "resetpass":
            user.is_nopass = word == "nopass"
            user.hashes.clear()
        case "clearselectors":
            user.selectors.clear()
        case "reset":
            user.is_on = user.is_nopass = False
            user.hashes.clear()
            user.root = Selector()
            user.selectors.clear()
        case "sanitize-payload" | "skip-sanitize-payload":
            pass  # RESTORE checks every payload in full, whoever sends it
        case _ if rule[:1] in ("#", "!"):
            _apply_hash(user, rule)
        case _ if rule.startswith("(") and rule.endswith(")"):
            user.selectors.append(_selector_of(rule))
        case _:
            _apply_grant(user.root, rule)


def _apply_hash(user: User, rule: str) -> None:
    """Adds (`#`) or removes (`!`) the digest of a password. Raises RuleError."""
    digits = rule[1:]
    if len(digits) != _HASH_DIGITS or not _HEXADECIMAL.issuperset(digits):
        reason = "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
        raise RuleError(rule, reason)
    if rule[0] == "#":
        user.is_nopass = False
        user.hashes.setdefault(digits)
    elif digits in user.hashes:
        del user.hashes[digits]
    else:
        raise RuleError(rule, "The password you are trying to remove from the user does not exist")


def _apply_grant(selector: Selector, rule: str) -> None:
    """Applies a rule about keys, channels or commands to a selector. Raises RuleError."""
    match word := rule.lower():
        case "allkeys" | "~*" | "resetkeys":
            selector.is_allkeys = word != "resetkeys"
            selector.keys.clear()
        case "allchannels" | "&*" | "resetchannels":
            selector.is_allchannels = word != "resetchannels"
            selector.channels.clear()
        case "allcommands" | "+@all" | "nocommands" | "-@all":
            selector.is_allcommands = word in ("allcommands", "+@all")
            selector.commands.clear()
        case _ if rule[:1] in ("~", "%"):
            _apply_key_pattern(selector, rule)
        case _ if rule[:1] == "&":
            _apply_channel_pattern(selector, rule)
        case _ if rule[:1] in ("+", "-") and len(rule) > 1:
            _apply_command(selector, word)
        case _:
            raise RuleError(rule, "Syntax error")


def _apply_key_pattern(selector: Selector, rule: str) -> None:
    if selector.is_allkeys:
        reason = (
            "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. "
            "Try 'resetkeys' to start with an empty list of patterns"
        )
        raise RuleError(rule, reason)
    flags, tilde, pattern = rule.partition("~")
    letters = flags[1:].upper() if flags else "RW"  # flags begin with `%`
    access = _ACCESS_BY_LETTERS.get(letters)
    if not tilde or access is None:
        raise RuleError(rule, "Syntax error")
    new = bytes_of(_without_spaces(rule, pattern))
    selector.keys[new] = selector.keys.get(new, 0) | access


def _apply_channel_pattern(selector: Selector, rule: str) -> None:
    if selector.is_allchannels:
        reason = (
            "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any "
            "effect. Try 'resetchannels' to start with an empty list of channels"
        )
        raise RuleError(rule, reason)
    selector.channels.setdefault(bytes_of(_without_spaces(rule, rule[1:])))


def _without_spaces(rule: str, pattern: str) -> str:
    """Returns the pattern unchanged. Raises RuleError if it has white space or a null character."""
    if any(each in " \t\n\v\f\r\0" for each in pattern):
        raise RuleError(rule, "Syntax error")
    return pattern


def _apply_command(selector: Selector, rule: str) -> None:
    """Appends a `+` or `-` rule to a selector, and drops earlier ones about that name or its subcommands."""
    if _without_spaces(rule, rule).count("|") > 1:
        raise RuleError(rule, "Allowing first-arg of a subcommand is not supported")
    if rule.endswith("|"):
        raise RuleError(rule, "Syntax error")
    name = rule[1:]
    inner = name + "|"
    selector.commands = [each for each in selector.commands if each[1:] != name and not each[1:].startswith(inner)]
    selector.commands.append(rule)


def only_grants(rule: str) -> bool:
    """True if a rule takes nothing from any user. A new password may, because it ends `nopass`."""
    return rule[:1] in ("+", "~", "%", "&", "(") or rule.lower() in (
        "on",
        "nopass",
        "allkeys",
        "allchannels",
        "allcommands",
    )
