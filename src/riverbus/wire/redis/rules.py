"""The parser of BUS.RULE, which makes a command of the arguments. Its errors name the wrong argument."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple, TypeVar

from riverbus.commands import (
    DURABILITIES,
    STORAGE_CLASSES,
    STREAM_MODES,
    BusRuleGet,
    BusRuleList,
    BusRuleOfApp,
    RuleChange,
    RuleDel,
)
from riverbus.limits import MESSAGE_BYTES_MAX, PUBLISH_WINDOW_MS_MAX, PUBLISH_WINDOW_MS_MIN
from riverbus.units import parse_bytes, parse_duration
from riverbus.wire.redis.grammar import Option, Options
from riverbus.wire.redis.parsing import CommandError, checked_pattern, text_of
from riverbus.wire.redis.row import container, row

_Rule = TypeVar("_Rule", bound=RuleChange | RuleDel)
_Word = TypeVar("_Word", bound=str)
_LIMIT_MAX = 2**62  # core/model/rules.py UNLIMITED
_BARE = re.compile(rb"[0-9]{1,18}")


class _Units(NamedTuple):
    examples: str
    parse: Callable[[str], int]


# As everywhere in a command, case does not matter: `1gb` is `1GB`, and `5M` is `5m`.
_TIMES = _Units("ms s m h d", lambda text: parse_duration(text.lower()))
_SIZES = _Units("b kib mib gib kb mb gb", lambda text: parse_bytes(text.upper()))


_SET_FORMS = (
    "APP <id>",
    "COUNT <n>",
    "AGE <time>",
    "BYTES <size>",
    "DURABILITY quorum|memory|none",
    "WINDOW <time>",
    "PAYLOAD <size>",
    "STREAMS shared|apart",
    "STORAGE memory|disk",
)
_SET = Options(*[Option(form, is_once=True) for form in _SET_FORMS])
_APP = Options(Option("APP <id>", is_once=True))


def parse_set(args: list[bytes]) -> RuleChange | BusRuleOfApp:
    given = _SET.read(args, 3)
    rule = RuleChange(
        pattern=_pattern(args[2]),
        messages=_amount(given, "count", None, 0, _LIMIT_MAX),
        age_ms=_amount(given, "age", _TIMES, 0, _LIMIT_MAX),
        size=_amount(given, "bytes", _SIZES, 0, _LIMIT_MAX),
        durability=_choice(given, "durability", DURABILITIES),
        window_ms=_amount(given, "window", _TIMES, PUBLISH_WINDOW_MS_MIN, PUBLISH_WINDOW_MS_MAX),
        payload=_amount(given, "payload", _SIZES, 0, MESSAGE_BYTES_MAX),
        streams=_choice(given, "streams", STREAM_MODES),
        storage=_choice(given, "storage", STORAGE_CLASSES),
    )
    return _of_app(rule, given)


def parse_del(args: list[bytes]) -> RuleDel | BusRuleOfApp:
    return _of_app(RuleDel(_pattern(args[2])), _APP.read(args, 3))


def parse_get(args: list[bytes]) -> BusRuleGet:
    return BusRuleGet(_pattern(args[2]), _APP.read(args, 3).get("app"))


def _of_app(rule: _Rule, given: dict[str, bytes]) -> _Rule | BusRuleOfApp:
    return BusRuleOfApp(rule, given["app"]) if "app" in given else rule


def _pattern(argument: bytes) -> bytes:
    checked_pattern(argument)
    try:
        argument.decode()
    except UnicodeDecodeError:
        raise CommandError("ERR the pattern of a rule must be UTF-8") from None
    if not argument:
        raise CommandError("ERR the pattern of a rule must not be empty")
    return argument


def _choice(given: dict[str, bytes], option: str, words: tuple[_Word, ...]) -> _Word | None:
    argument = given.get(option)
    if argument is None:
        return None
    word = text_of(argument).lower()
    if word not in words:
        known = f"{', '.join(words[:-1])} or {words[-1]}"
        raise CommandError(f"ERR {option} must be {known}, got '{text_of(argument)}'")
    return words[words.index(word)]


def _amount(given: dict[str, bytes], option: str, units: _Units | None, least: int, most: int) -> int | None:
    """A number. It may have a unit if `units` has some: `10m`, `64MiB`."""
    argument = given.get(option)
    if argument is None:
        return None
    value = int(argument) if _BARE.fullmatch(argument) else None
    if value is None and units:
        with suppress(ValueError):
            value = units.parse(text_of(argument))
    if value is None:
        hint = f", with or without a unit ({units.examples})" if units else ""
        raise CommandError(f"ERR {option.upper()} must be a number of 0 or more{hint}, got '{text_of(argument)}'")
    if not least <= value <= most:
        raise CommandError(f"ERR {option.upper()} must be from {least} to {most}, got {value}")
    return value


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_bus = partial(row, group="bus")

RULES = container(_bus, "bus.rule", "0.1.0", "What holds for channels, by pattern.", [
    _bus(parse_set, "admin write noscript", "0.1.0", "O(N) over the rules",
         "Set a rule for the channels that match; omitted fields keep their values.",
         f"<pattern> {_SET.usage}"),
    _bus(parse_del, "admin write noscript", "0.1.0", "O(N) over the rules",
         "Delete the rule that was set for exactly this pattern.", f"<pattern> {_APP.usage}"),
    _bus(parse_get, "admin noscript", "0.1.0", "O(N) over the rules", "The rule that was set for exactly this pattern.",
         f"<pattern> {_APP.usage}"),
    _bus(BusRuleList(), "admin noscript", "0.1.0", "O(N) over the rules",
         "All rules; the first whose pattern matches a channel holds for it."),
])
