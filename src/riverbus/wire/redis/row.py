"""One command as a row of the table: its name, its arguments, who may use it, and how it is parsed.

introspection.py answers all questions of clients about commands from these fields.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from riverbus.commands import Command

Parse = Callable[[list[bytes]], Command]


@dataclass(frozen=True, slots=True)
class CommandRow:
    """`keys` are (first, last, step), as in COMMAND INFO. A negative `last` counts from the end. Zeros mean: no key.

    `layout` shows the template cache (native/src/resp/templates.rs) which arguments are data: the parser only
    checks them, and puts them into the command's first fields, in order. Arguments behind the layout are options.

        key, value      one argument; `key` is also a channel, a group or a consumer
        keys, values    all remaining arguments, as a tuple
        elements, pairs the same for the strings of a collection: at least one, or an even number
        fields, ids     all remaining arguments, as the body of an entry or as `Ids`
        scored          all remaining arguments, as a tuple of (score, member)
        numkeys         a count, and that many keys
        streams         the first half of the remaining arguments
        offsets         the second half, if all are complete ids
        _               one option
        flags           options, as long as they begin with a letter
        ..*, ..STREAMS  options, up to and including that word; an id in place of * is data, and comes last
    """

    name: str  # lower case; a subcommand's with its container: "client|list"
    arity: int  # with the name itself; negative: at least so many
    flags: tuple[str, ...]
    parse: Parse
    group: str
    since: str  # the version of Redis that brought it, or of Riverbus for its own commands
    complexity: str
    summary: str
    usage: str = ""  # the arguments, for HELP
    categories: tuple[str, ...] = ()  # its ACL categories, besides those that follow from the flags
    keys: tuple[int, int, int] = (0, 0, 0)
    key_flags: tuple[str, ...] = ()  # how the keys are used; "not_key": they only choose the shard, as channels do
    destination_flags: tuple[str, ...] = ()  # the same for the second key, if the first is a source
    key_keyword: str = ""  # keys are the first half of what follows this argument (XREAD's STREAMS)
    key_keyword_from: int = 1  # where the search for it begins
    key_count_at: int = 0  # the keys follow their number, which stands here (EVAL)
    layout: str | None = None  # None: the command is never cached
    tips: tuple[str, ...] = ()
    subcommands: dict[bytes, CommandRow] = field(default_factory=dict)  # by lower-case last part of their names

    def takes(self, count: int) -> bool:
        return count == self.arity if self.arity > 0 else count >= -self.arity

    @property
    def acl_categories(self) -> tuple[str, ...]:
        flags = self.flags
        implied = [name for flag, name in (("readonly", "read"), ("write", "write")) if flag in flags]
        if "scripting" in self.categories and "read" in implied:
            implied.remove("read")  # as in Redis: a user with +@read may not run scripts
        implied += self.categories
        implied += [name for name in ("pubsub", "admin", "blocking") if name in flags]
        implied.append("fast" if "fast" in flags else "slow")
        if "admin" in flags:
            implied.append("dangerous")
        return tuple(f"@{name}" for name in implied)

    @property
    def has_keys(self) -> bool:
        return "not_key" not in self.key_flags and bool(self.keys[0] or self.key_keyword or self.key_count_at)

    def keys_of(self, args: list[bytes]) -> list[bytes]:
        """The keys among the arguments, whose number is right. Empty if they cannot be found."""
        if self.key_keyword:
            words = [arg.upper() for arg in args]
            keyword = self.key_keyword.encode()
            start = self.key_keyword_from
            rest = args[words.index(keyword, start) + 1 :] if keyword in words[start:] else []
            return rest[: len(rest) // 2]
        if at := self.key_count_at:
            return args[at + 1 : at + 1 + int(args[at])] if args[at].isdigit() else []
        first, last, step = self.keys
        if not first or "not_key" in self.key_flags:
            return []
        return args[first : (last if last >= 0 else len(args) + last) + 1 : step]
