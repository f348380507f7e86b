"""How a keyspace command stands in the log: a code for its noun, and the msgpack array of its fields.

The codes are in the log for ever: never reuse one, never change the order of a noun's fields. A noun may get further
fields at its end, with defaults. A code, or a field, that this node does not know was written by a newer one
(`UnknownNoun`); what is not of the noun's form is damaged (`DamagedNoun`), and refused before it is proposed.

Form is checked whole here, whoever sent it: types and ids by msgspec, then numbers, names and words by the noun's own
annotations (`Annotated[str, words]`). So what `execute.py` carries out can be refused, but never be malformed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from itertools import chain
from typing import Any, NamedTuple, get_type_hints

import msgspec

from riverbus._native import Ids, most_fields
from riverbus.commands import (
    FACTS,
    Attendee,
    BusAck,
    DurableCursor,
    DurablePlace,
    DurableTarget,
    Hook,
    Transaction,
    Trim,
    XAck,
)
from riverbus.core.state import levels, roster
from riverbus.core.state.rules import commanded_from_bytes
from riverbus.limits import CHANNEL_BYTES_MAX, MESSAGE_BYTES_MAX, PATTERN_BYTES_MAX, STORED_PREFIX_BYTES
from riverbus.messages import SEQ_MAX, Kind, NotAccepted

Noun = Any  # a NamedTuple of the table below

TYPES: dict[int, type[Noun]] = {facts.log: noun for noun, facts in FACTS.items() if facts.log is not None}
ONLY_IN_TRANSACTIONS = frozenset([*range(50, 90), 110, 132])  # these codes
CODES: dict[type[Noun], int] = {noun: code for code, noun in TYPES.items()}
_TRANSACTION = CODES[Transaction]
_AT_HOME_FROM = 101  # codes from here on

I64_MAX = 2**63 - 1
_I64_MIN = -(2**63)
_MAY_BE_NEGATIVE = frozenset(
    {"by", "ms", "expire_ms", "idle_ms", "time_ms", "entries_read", "retry_count", "start", "end"}
)
_NAMES = frozenset({"user", "durable", "key", "keys", "new_key", "channel", "channels", "group", "consumer"})
_PATTERNS = frozenset({"pattern", "type"})
_WORD_CHARACTERS_MAX = 64
_SHORT_BYTES = min(CHANNEL_BYTES_MAX, PATTERN_BYTES_MAX)  # no part of so short a noun is too long


class DamagedNoun(ValueError):
    """The bytes are no command of their code."""


class UnknownNoun(ValueError):
    """A newer node wrote this."""


class _TransactionParts(NamedTuple):
    watched: tuple[tuple[bytes, int], ...]
    commands: tuple[tuple[int, msgspec.Raw], ...]
    expected: tuple[int, ...] = ()
    ignores_memory: bool = False


def _decode_ack(noun: type[Noun], decode: Callable[[bytes], Noun], fields: bytes) -> Noun:
    """The same as `decode`, but with native `Ids`. `decode` gets what has another form, and says what is wrong."""
    try:
        key, group, packed = _decode_ack_parts(fields)
    except ValueError:
        return decode(fields)
    ids = Ids.unpack(bytes(packed))
    return decode(fields) if ids is None else tuple.__new__(noun, (key, group, ids))


_encode = msgspec.msgpack.Encoder(enc_hook=lambda ids: msgspec.Raw(Ids.packed(ids))).encode
_decode_ack_parts = msgspec.msgpack.Decoder(tuple[bytes, bytes, msgspec.Raw]).decode
_decode_parts = msgspec.msgpack.Decoder(_TransactionParts).decode
_decoders: dict[int, Callable[[bytes], Noun]] = {
    code: msgspec.msgpack.Decoder(noun).decode for code, noun in TYPES.items() if code != _TRANSACTION
}
_decoders |= {CODES[noun]: partial(_decode_ack, noun, _decoders[CODES[noun]]) for noun in (XAck, BusAck)}


def refusal_at(level: int, noun: Noun) -> NotAccepted | None:
    """The refusal of a command that needs a higher level than this one. None if it may be in the log."""
    if level >= levels.AT_HOME or not _is_of_at_home(noun):
        return None
    return NotAccepted(levels.UPGRADE_IS_UNDER_WAY)


def _is_of_at_home(noun: Noun) -> bool:
    if type(noun) is Transaction:
        return any(map(_is_of_at_home, noun.commands))
    return CODES[type(noun)] >= _AT_HOME_FROM


def encode_noun(noun: Noun) -> tuple[int, bytes]:
    """Returns the noun's code and fields. Raises KeyError for a noun that is not replicated."""
    code = CODES[type(noun)]
    if code == _TRANSACTION:
        commands = tuple((inner, msgspec.Raw(fields)) for inner, fields in map(encode_noun, noun.commands))
        parts = _TransactionParts(noun.watched, commands, noun.expected, noun.ignores_memory)
        return code, _encode(parts if noun.expected or noun.ignores_memory else parts[:2])  # as levels below 6 read it
    return code, _encode(noun)


def decode_noun(code: int, fields: bytes, is_in_transaction: bool = False) -> Noun:
    """Raises DamagedNoun, UnknownNoun."""
    noun_type = TYPES.get(code)
    if noun_type is None:
        raise UnknownNoun(f"command of code {code}")
    if code == _TRANSACTION if is_in_transaction else code in ONLY_IN_TRANSACTIONS:
        raise DamagedNoun(f"{noun_type.__name__} is out of place")
    try:
        if code == _TRANSACTION:
            return _decode_transaction(fields)
        noun = _decoders[code](fields)
        for at, check in (_needed_checks if len(fields) > _SHORT_BYTES else _checks_of_short)[noun_type]:
            if (value := noun[at]) is not None:
                check(value)
    except (DamagedNoun, UnknownNoun):
        raise
    except (ValueError, RecursionError) as error:  # msgspec's own, text that is no text, a damaged body, deep nesting
        if _is_newer(noun_type, fields):
            raise UnknownNoun(f"{noun_type.__name__} with more fields than this node knows") from error
        raise DamagedNoun(f"{noun_type.__name__}: {error}") from error
    return noun


def _decode_transaction(fields: bytes) -> Transaction:
    parts = _decode_parts(fields)
    for key, version in parts.watched:
        _check_name(key)
        _check_count(version)
    _check_numbers(parts.expected)
    commands = tuple(decode_noun(code, bytes(raw), True) for code, raw in parts.commands)
    return Transaction(parts.watched, commands, parts.expected, parts.ignores_memory)


def _is_newer(noun_type: type[Noun], fields: bytes) -> bool:
    try:
        values = msgspec.msgpack.decode(fields)
    except (ValueError, RecursionError):
        return False
    return isinstance(values, list) and len(values) > len(noun_type._fields)


# --- checks, made from the annotations --------------------------------------------------------------------------------


def _check_nothing(value: object) -> None:
    pass


def _check_count(value: int | None) -> None:
    if value is not None and not 0 <= value <= I64_MAX:
        raise DamagedNoun(f"number {value}")


def _check_number(value: int | None) -> None:
    if value is not None and not _I64_MIN <= value <= I64_MAX:
        raise DamagedNoun(f"number {value}")


def _check_name(value: bytes | None) -> None:
    if value is not None and len(value) > CHANNEL_BYTES_MAX + STORED_PREFIX_BYTES:
        raise DamagedNoun(f"a name of {len(value)} bytes")


def _check_names(value: tuple[bytes, ...]) -> None:
    _check_name(max(value, key=len, default=None))


def _check_pattern(value: bytes | None) -> None:
    if value is not None and len(value) > PATTERN_BYTES_MAX:
        raise DamagedNoun(f"a pattern of {len(value)} bytes")


def _check_text(value: bytes | None) -> None:
    if value is not None and len(value) > MESSAGE_BYTES_MAX:
        raise DamagedNoun(f"a value of {len(value)} bytes")


def _check_texts(value: tuple[bytes, ...]) -> None:
    _check_text(max(value, key=len, default=None))


def _check_kind(value: int) -> None:
    if value not in (Kind.PUBLISH, Kind.SPUBLISH, Kind.XADD):
        raise UnknownNoun(f"message of kind {value}")


def _check_body(value: bytes) -> None:
    _check_text(value)
    most_fields((value,))


def _check_bodies(value: tuple[bytes, ...]) -> None:
    _check_texts(value)
    most_fields(value)


def _check_trim(value: Trim | None) -> None:
    if value is None:
        return
    if (value.maxlen is None) == (value.minid is None):
        raise DamagedNoun("a trim by neither or both of length and id")
    for check, each in zip(_checks[Trim], value, strict=True):
        check(each)


def _check_commanded(value: bytes) -> None:
    commanded_from_bytes(value)


def _check_table(value: bytes) -> None:
    table = roster.from_bytes(value)
    if table.level > levels.LEVEL:
        raise UnknownNoun(roster.fault_of(table))


def _check_level(value: int) -> None:
    _check_count(value)
    if value > levels.LEVEL:
        raise UnknownNoun(levels.fault_of(value))


def _check_payloads(value: list[bytes]) -> None:
    if not value:
        raise DamagedNoun("a publish of nothing")
    if (longest := max(map(len, value))) > MESSAGE_BYTES_MAX:
        raise DamagedNoun(f"a value of {longest} bytes")


def _check_runs(value: tuple[list[bytes], ...]) -> None:
    _check_payloads(list(chain.from_iterable(value)) if all(value) else [])


def _check_target(value: DurableTarget) -> None:
    _check_all(DurableTarget, value)
    _check_name(value.name)


def _check_targets(value: tuple[DurableTarget, ...]) -> None:
    for each in value:
        _check_target(each)


def _check_cursors(value: tuple[DurableCursor, ...]) -> None:
    for each in value:
        _check_all(DurableCursor, each)


def _check_place(value: DurablePlace | None) -> None:
    if value is not None:
        for name, _ in value.exact:
            _check_name(name)


def _check_origin(value: int) -> None:
    if not 0 <= value <= SEQ_MAX:
        raise DamagedNoun(f"origin {value}")


def _check_attendees(value: tuple[Attendee, ...]) -> None:
    for channel, member, info, hooks in value:
        _check_names((channel, member))
        _check_text(info)
        _check_count(hooks)


def _check_hooks(value: tuple[Hook, ...]) -> None:
    for name, channel, more in value:
        _word_check(None)(name)
        _check_name(channel)
        _check_text(more)


def _check_numbers(value: tuple[int, ...] | None) -> None:
    for number in set(value or ()):
        _check_count(number)


def _check_counts(value: tuple[tuple[bytes, int], ...]) -> None:
    for name, count in value:
        _check_name(name)
        _check_count(count)


def _check_pairs(value: tuple[tuple[bytes, bytes], ...]) -> None:
    for pair in value:
        _check_names(pair)


def _check_all(noun: type[Noun], value: Noun) -> None:
    for check, each in zip(_checks[noun], value, strict=True):
        check(each)


def _word_check(words: tuple[str, ...] | None) -> Callable[[Any], None]:
    def check(value: str) -> None:
        if value not in words if words is not None else len(value) > _WORD_CHARACTERS_MAX:
            raise DamagedNoun(f"the word {value[:_WORD_CHARACTERS_MAX]!r}")

    return check


_PARTS: dict[str, Callable[[Any], None]] = {
    "trim": _check_trim,
    "payloads": _check_payloads,
    "runs": _check_runs,
    "commanded": _check_commanded,
    "table": _check_table,
    "level": _check_level,
    "target": _check_target,
    "targets": _check_targets,
    "cursors": _check_cursors,
    "place": _check_place,
    "origin": _check_origin,
    "come": _check_attendees,
    "gone": _check_pairs,
    "settings": _check_pairs,
    "hooks": _check_hooks,
    "numbers": _check_numbers,
    "nodes": _check_numbers,
    "bodies": _check_bodies,
    "mark": _check_numbers,
    "digests": _check_numbers,
    "counts": _check_counts,
    "page": _check_name,
    "pages": _check_names,
    "socket": _check_name,
    "values": _check_texts,
}


def _check_for(name: str, hint: object) -> Callable[[Any], None]:
    text = str(hint)
    if name in _PARTS:
        return _PARTS[name]
    if "MessageId" in text:
        return _check_nothing  # msgspec has checked it
    if name == "kind":
        return _check_kind
    if name == "body":
        return _check_body
    if hint is bool:
        return _check_nothing
    if hint is str or "Annotated[str" in text:
        return _word_check(*getattr(hint, "__metadata__", (None,)))
    if "int" in text:
        return _check_number if name in _MAY_BE_NEGATIVE else _check_count
    if name in _NAMES:
        return _check_names if text.startswith("tuple") else _check_name
    assert "bytes" in text, f"{name}: {text} has no check"
    return _check_pattern if name in _PATTERNS else _check_text


def _checks_of(noun: type[Noun]) -> tuple[Callable[[Any], None], ...]:
    hints: Mapping[str, object] = get_type_hints(noun, include_extras=True)
    return tuple(_check_for(name, hints[name]) for name in noun._fields)


_checks: dict[type[Noun], tuple[Callable[[Any], None], ...]] = {
    noun: _checks_of(noun) for noun in (*TYPES.values(), Trim, DurableCursor, DurableTarget) if noun is not Transaction
}
_needed_checks = {
    noun: [(at, check) for at, check in enumerate(checks) if check is not _check_nothing]
    for noun, checks in _checks.items()
}
_OF_SIZE = (_check_name, _check_names, _check_pairs, _check_pattern, _check_text, _check_texts)
_checks_of_short = {
    noun: [(at, check) for at, check in checks if check not in _OF_SIZE] for noun, checks in _needed_checks.items()
}

__all__ = ["CODES", "I64_MAX", "TYPES", "DamagedNoun", "UnknownNoun", "decode_noun", "encode_noun"]
