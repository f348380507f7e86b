"""One command as a row of the table: its name, its arguments, who may use it, and how it is parsed.

The type that a parser makes has the command's name, its keys and whether it writes (commands/facts.py). A row adds
what only Redis' protocol knows. The rows of a family stand below its parsers. introspection.py answers all questions of
clients about commands from the rows.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, get_args, get_type_hints

from riverbus.commands import FACTS, Answered, Command, Order, name_of
from riverbus.commands.bounds import I64, Elements, Name, Value
from riverbus.messages import Constant, Status
from riverbus.wire.redis.grammar import Arguments, Parse
from riverbus.wire.redis.parsing import checked_body, checked_channel, integer, writable_key

PER_ID = "O(1) for each id"
RETURNED = "O(N) over the messages returned"
ALL_NODES = "request_policy:all_nodes response_policy:all_succeeded"
ALL_SHARDS = "request_policy:all_shards response_policy:all_succeeded"
ANY_TIME = "noscript loading stale"  # but in no script
ADMIN = f"admin {ANY_TIME}"

_INNERMOST_BRACKETS = re.compile(r"\[[^\[\]]*\]")
_LAYOUTS = {(1, 1, 1): "key", (1, -1, 1): "keys"}  # by where the keys stand: (first, last, step)
_DATA_FLAGS = {Order.WRITE: "write", Order.READ: "readonly"}

# By the type of a field: the parser of its argument, and its word in a layout.
_ARGUMENTS: dict[object, tuple[Callable[[bytes], object], str]] = {
    Name: (checked_channel, "key"),
    tuple[Name, ...]: (checked_channel, "keys"),
    Value: (checked_body, "value"),
    Elements: (checked_body, "elements"),
    I64: (integer, "integer"),
}


@dataclass(frozen=True, slots=True, eq=False)
class CommandRow:
    """`keys` are (first, last, step), as in COMMAND INFO. A negative `last` counts from the end. Zeros mean: no key.

    `layout` shows the template cache (native/src/resp/templates.rs) which arguments are data: the parser only
    checks them, and puts them into the command's first fields, in order. Arguments behind the layout are options.

        key, value      one argument; `key` is also a channel, a group or a consumer
        integer         one argument, as an integer of 64 bits
        min, max        one end of a range of scores, as a `RangeEnd`; the command has `min` first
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
    later_key_flags: tuple[str, ...] = ()  # the same for the keys behind the first, if they are used otherwise
    key_keyword: str = ""  # keys are the first half of what follows this argument (XREAD's STREAMS)
    key_keyword_from: int = 1  # where the search for it begins
    key_count_at: int = 0  # the keys follow their number, which stands here (EVAL); `keys` may give one before it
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
            counted = args[at + 1 : at + 1 + int(args[at])] if args[at].isdigit() else []
            return [args[self.keys[0]], *counted] if counted and self.keys[0] else counted
        first, last, step = self.keys
        if not first or "not_key" in self.key_flags:
            return []
        return args[first : (last if last >= 0 else len(args) + last) + 1 : step]


def row(
    parser: type | Arguments | Command | Parse,
    flags: str,
    since: str,
    complexity: str,
    summary: str,
    usage: str = "",
    *,
    name: str = "",
    **given: Any,
) -> CommandRow:
    """A row. `given` has its other fields, with words in place of tuples. `name` is for a type that has several.

    `parser` is a type whose required fields are the arguments, or `Arguments`, or the very command if no argument
    matters, or a function whose annotation names the type that it makes.

    The arity follows from `usage`, unless that has alternatives of several words. With `key_flags`, the type's keys are
    the first arguments, unless `keys`, `key_keyword` or `key_count_at` says otherwise.
    """
    for words in ("categories", "key_flags", "later_key_flags", "tips"):
        given[words] = tuple(given.get(words, "").split())
    if isinstance(parser, type):
        parser, usage, layout = _of_fields(parser, name, may_create="denyoom" in flags)
        if "|" not in name_of(parser.sample):
            given["layout"] = layout
    kind, name, parse = _declared(parser, name)
    first, are_keys_movable = 1 + name.count("|"), "key_keyword" in given or "key_count_at" in given
    if given["key_flags"] and not are_keys_movable:
        given.setdefault("keys", (first, -1 if "keys" in kind._fields else first + ("new_key" in kind._fields), 1))
    given.setdefault("arity", _arity_of(usage, first))
    given.setdefault("layout", "" if given["arity"] == 1 else _LAYOUTS.get(given.get("keys", (0, 0, 0))))
    if given["key_flags"] not in ((), ("not_key",)) or "keyspace" in given["categories"]:
        flags = f"{_DATA_FLAGS.get(FACTS[kind].order, '')} {flags}"
    all_flags = flags.split() + ["no_auth"] * FACTS[kind].needs_no_auth + ["movablekeys"] * are_keys_movable
    given |= {"since": since, "complexity": complexity, "summary": summary, "usage": usage}
    return CommandRow(name=name, flags=tuple(all_flags), parse=parse, **given)


def _declared(parser: Arguments | Command | Parse, name: str) -> tuple[Any, str, Parse]:
    """The type that a parser makes, the command's name, and the parser as a function."""
    if isinstance(parser, Arguments):
        name = name_of(parser.sample)
        return type(parser.sample), name, parser.parser(1 + name.count("|"))
    if not callable(parser):
        return type(parser), name_of(parser), lambda args: parser
    made = get_type_hints(parser.func if isinstance(parser, partial) else parser)["return"]
    kind = next(iter(get_args(made)), made)  # of several, the first is the usual one
    declared = name or FACTS[kind].name
    assert isinstance(declared, str), f"the row of {kind.__name__} needs a name"
    return kind, declared, parser


def _of_fields(kind: Any, name: str, may_create: bool) -> tuple[Arguments, str, str]:
    """The parser, usage and layout of a command whose arguments are a key and what follows it, or only `keys`."""
    fields = [each for each in kind._fields if each not in kind._field_defaults]
    hints = get_type_hints(kind, include_extras=True)
    parsers, words = zip(*[_ARGUMENTS[hints[each]] for each in fields], strict=True)
    if may_create:
        parsers = (writable_key, *parsers[1:])
    shown, rest = [f"<{it}>" for it in ("key", *fields[1:])], None
    if words[-1] in ("keys", "elements"):
        item = fields[-1].removesuffix("s")
        shown[-1] = f"<{item}> [<{item}> ...]"
        parsers, rest = parsers[:-1], parsers[-1]
    arguments = Arguments(partial(kind, command=name) if name else kind, *parsers, rest=rest)
    return arguments, " ".join(shown), " ".join(words)


def _arity_of(usage: str, name_words: int) -> int:
    """Counts the words outside brackets. Redis writes "at least so many" as a negative number."""
    required = usage
    while _INNERMOST_BRACKETS.search(required):
        required = _INNERMOST_BRACKETS.sub("", required)
    count = name_words + len(required.split())
    return count if required == usage else -count


def container(
    family: Callable[..., CommandRow],
    name: str,
    since: str,
    summary: str,
    subcommands: Iterable[CommandRow],
    layout: str | None = None,
) -> CommandRow:
    """A command that only has subcommands. Its HELP has the categories of `family`, and it has none itself."""
    one = family(Answered(None, name), "", since, "", summary, arity=-2)  # the arity keeps its parser unused
    return replace(with_subcommands(one, subcommands), categories=(), layout=layout)


def with_subcommands(one: CommandRow, subcommands: Iterable[CommandRow]) -> CommandRow:
    """The row with its subcommands, and a HELP made of them."""
    help_row = row(Answered(None, f"{one.name}|help"), "loading stale", "5.0.0", "O(1)", "Print this help.", group="")
    by_name = {each.name.partition("|")[2].encode(): each for each in (*subcommands, help_row)}
    lines = [f"{one.name.upper()} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
    for name, each in by_name.items():
        lines += f"{name.decode().upper()} {each.usage}".rstrip(), f"    {each.summary}"
    answer = Answered(Constant([Status(line) for line in lines]), help_row.name)
    by_name[b"help"] = replace(help_row, parse=lambda args: answer, group=one.group, categories=one.categories)
    return replace(one, subcommands=by_name)
