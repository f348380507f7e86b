"""Encodes and decodes commands for the Raft log, as a type code followed by a msgpack array of the fields.

Old log entries must stay readable, so never reuse a code and never reorder a command's fields. You may add fields at
the end of a command if they have defaults. An unknown code or field means that a newer release wrote the entry.

Decoding validates the whole command, regardless of who sent it. msgspec checks the type annotations
(commands/bounds.py), and `_CHECKS` covers the remaining conditions. A command that reaches execute.py can still be
rejected, but is never malformed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import isnan
from operator import itemgetter
from types import NoneType
from typing import Any, Literal, NamedTuple

import msgspec

from riverbus import commands
from riverbus._native import Ids, check_trim, check_xadd, most_fields
from riverbus.commands import FACTS, LongTransaction, Order, ScriptCall, ScriptCalls, Transaction
from riverbus.commands.bounds import Count, Name
from riverbus.core.model import levels, membership
from riverbus.core.model.rules import Rules, commanded_from_bytes, rules_from_bytes, rules_to_bytes
from riverbus.messages import XADD, BusError, NotAccepted

AnyCommand = Any  # a NamedTuple of the table below

TYPES: dict[int, type[AnyCommand]] = {facts.log: kind for kind, facts in FACTS.items() if facts.log is not None}
CODES: dict[type[AnyCommand], int] = {kind: code for code, kind in TYPES.items()}
# No node writes these any more, but old logs have them. docs/reference/log-codes.md lists all codes.
RETIRED = (commands.XAddCapped, commands.PublishRuns, commands.ScriptReplies)
# Outside of a transaction, a read is not logged, and a publish is a run.
ONLY_IN_TRANSACTIONS = {CODES[kind] for kind in CODES if FACTS[kind].order is Order.READ or kind is commands.Publish}


class DamagedEntry(Exception):
    """The bytes are no entry: a length or a count does not add up, or a command is malformed."""


class UnknownEntry(Exception):
    """A newer version wrote the entry: this node does not know its version, or a code, kind or field in it."""


class _TransactionParts(NamedTuple):
    watched: tuple[tuple[Name, Count], ...]
    commands: tuple[tuple[int, msgspec.Raw], ...]
    expected: tuple[Count, ...] = ()
    ignores_memory: bool = False
    stamps: tuple[tuple[Name, Name], ...] = ()
    time_ms: Count = 0
    drafted_for: Count = 0
    earlier_reply_bytes: Count = 0
    function_stamps: tuple[bytes, ...] = ()
    allows_oom: bool = False
    is_sequence: bool = False


class _CallsParts(NamedTuple):
    scripts: tuple[ScriptCall, ...]
    user: str
    user_stamp: commands.UserStamp
    protocol: Literal[2, 3]
    database: commands.Database
    awaited: tuple[bytes, ...]
    steps: tuple[tuple[int, msgspec.Raw], ...] = ()  # from level 13 on, instead of `scripts`


class _AnswersParts(NamedTuple):
    replies: tuple[bytes | tuple[Count, Count, tuple[int, msgspec.Raw]], ...]
    messages: Count
    verdict: commands.Verdict
    reserved: tuple[bytes, ...]


# The steps of a sequence that are no commands of the log have codes below 0.
_OTHER_STEPS: dict[Any, int] = {ScriptCall: -1, NoneType: -2, commands.Multi: -3, commands.Exec: -4, commands.Time: -5}
_OLD_CALL_FIELDS = itemgetter(slice(4))
_STEP_CODES = CODES | _OTHER_STEPS
_STEP_TYPES = {code: kind for kind, code in _STEP_CODES.items()}


def _decode_ack(command: type[AnyCommand], decode: Callable[[bytes], AnyCommand], fields: bytes) -> AnyCommand:
    """Decodes an XACK or a BUS.ACK, with its ids as native `Ids`.

    `decode` gets what has another form, and says what is wrong.
    """
    try:
        key, group, packed = _decode_ack_parts(fields)
    except ValueError:
        return decode(fields)
    ids = Ids.unpack(bytes(packed))
    return decode(fields) if ids is None else tuple.__new__(command, (key, group, ids))


_encode = msgspec.msgpack.Encoder(enc_hook=lambda ids: msgspec.Raw(Ids.packed(ids))).encode
_decode_ack_parts = msgspec.msgpack.Decoder(tuple[Name, Name, msgspec.Raw]).decode
_decode_answers_parts = msgspec.msgpack.Decoder(_AnswersParts).decode
_decode_calls_parts = msgspec.msgpack.Decoder(_CallsParts).decode
_decode_parts = msgspec.msgpack.Decoder(_TransactionParts).decode


# By level: the types of command that may need a higher one, each with its `Facts.level`.
_NEWER_TYPES = {
    level: {kind: facts.level for kind, facts in FACTS.items() if callable(facts.level) or facts.level > level}
    for level in levels.RELEASES
}


def refusal_at(level: int, *operations: AnyCommand) -> BusError | None:
    """Returns a refusal if one of the operations needs a higher level than this one. None if all may be in the log.

    Every write passes this until an upgrade is finalized, so it makes no call for a command of a fixed level.
    """
    newer = _NEWER_TYPES[level]
    kinds = set(map(type, operations))
    if Transaction not in kinds and newer.keys().isdisjoint(kinds):
        return None
    for operation in operations:
        for command in operation.commands if type(operation) is Transaction else (operation,):
            if type(command) in newer:
                needed = newer[type(command)]
                if isinstance(needed, int) or needed(command) > level:
                    return NotAccepted(levels.UPGRADE_IS_UNDER_WAY)
    return None


def _encode_transaction(command: Transaction) -> bytes:
    """Encodes a transaction. Unused fields at its end are left out, because lower levels can't read them."""
    parts = command.watched, [(CODES[type(each)], each) for each in command.commands], *command[2:]
    if command.is_sequence:
        return _encode(parts)
    if command.function_stamps or command.allows_oom:
        return _encode(parts[:10])
    if command.earlier_reply_bytes:
        return _encode(parts[:8])
    if command.drafted_for:
        return _encode(parts[:7])
    if command.stamps or command.time_ms:
        return _encode(parts[:6])
    return _encode(parts[: 4 if any(command[2:]) else 2])


def encode_part(part: Transaction) -> bytes:
    """Encodes a part of a `LongTransaction`. `decode_transaction` reads it."""
    if part.function_stamps or part.allows_oom:
        return _encode_transaction(part)
    conditions = part[2:8] if part.earlier_reply_bytes else part[2:6]
    return _encode((part.watched, [(CODES[type(each)], each) for each in part.commands], *conditions))


def decode_transaction(data: bytes) -> Transaction:
    watched, parts, *conditions = _decode_parts(data)
    return tuple.__new__(Transaction, (watched, _decode_each(parts, _IN_TRANSACTIONS), *conditions))


def _encode_calls(command: Any) -> bytes:
    """Encodes a `ScriptCalls`. Unless it is mixed, it has the form that lower levels can read."""
    if command.is_mixed:
        return _encode(((), *command[1:6], [(_STEP_CODES[type(step)], step) for step in command.calls]))
    return _encode((list(map(_OLD_CALL_FIELDS, command.calls)), *command[1:6]))


def _encode_take(command: Any) -> bytes:
    """Encodes a `StreamTake`. Unused fields at its end are left out, because lower levels can't read them."""
    return _encode(command if command.is_default_ttl else command[:8] if command.is_extended else command[:5])


def _decode_calls(data: bytes) -> ScriptCalls:
    scripts, *context, steps = _decode_calls_parts(data)
    calls = _decode_each(steps, _IN_SEQUENCES) if steps else scripts
    return tuple.__new__(ScriptCalls, (calls, *context, bool(steps)))


def _encode_answers(answers: commands.PartialAnswers) -> bytes:
    """Encodes a `PartialAnswers`, with a code before each read."""
    replies = [
        it if isinstance(it, bytes) else (it.number, it.position, (CODES[type(it.command)], it.command))
        for it in answers.replies
    ]
    return _encode((replies, *answers[1:]))


def _decode_answers(data: bytes) -> commands.PartialAnswers:
    parts = _decode_answers_parts(data)
    replies = [it if isinstance(it, bytes) else _decode_read(*it) for it in parts.replies]
    return commands.PartialAnswers(tuple(replies), *parts[1:])


def _decode_read(number: int, position: int, coded: tuple[int, msgspec.Raw]) -> commands.LoggedRead:
    [command] = _decode_each([coded], _READS)
    return commands.LoggedRead(number, position, command)


def _decode_each(parts: Sequence[tuple[int, msgspec.Raw]], decoders: dict[int, Any]) -> tuple[AnyCommand, ...]:
    """Decodes and checks commands, each from its code and its fields."""
    decoded = []
    for code, fields in parts:
        try:
            decode, check = decoders[code]
            decoded.append(command := decode(fields))
            if check is not None:
                check(command)
        except (KeyError, ValueError) as error:
            raise explain(code, bytes(fields), error) from error
    return tuple(decoded)


def explain(code: int | None, fields: bytes, error: BaseException) -> BaseException:
    """Turns a failure to decode a logged command into the DamagedEntry or UnknownEntry to raise.

    A KeyError means that the code has no decoder. An error that bad data can't cause is returned as it is.
    """
    if not isinstance(error, KeyError | ValueError | RecursionError):
        return error
    if code is None:
        return DamagedEntry(f"rules cannot be read: {error}")
    if (command := _STEP_TYPES.get(code)) is None:
        return UnknownEntry(f"command of code {code}")
    if isinstance(error, KeyError):
        return DamagedEntry(f"{command.__name__} is out of place")
    with suppress(ValueError, RecursionError):
        if len(msgspec.msgpack.decode(fields, type=list)) > len(getattr(command, "_fields", ())):
            return UnknownEntry(f"{command.__name__} with more fields than this node knows")
    return DamagedEntry(f"{command.__name__} cannot be read: {error}")


def _check_kind(command: commands.Publish | commands.PublishOnce) -> None:
    if not 0 <= command.kind <= XADD:
        raise UnknownEntry(f"message of kind {command.kind}")


def _check_membership(command: commands.MembershipSet) -> None:
    if (table := membership.from_bytes(command.table)).level > levels.LEVEL:
        raise UnknownEntry(membership.fault_of(table))


def _check_level(command: commands.LevelSet) -> None:
    if command.level > levels.LEVEL:
        raise UnknownEntry(levels.fault_of(command.level))


def _check_take(command: commands.StreamTake) -> None:
    if not command.terms.lease or not command.terms.ttl_ms or not command.writer.isascii():
        raise ValueError("a writer needs an id, a lease and a TTL")


def _check_pairs(command: commands.HSet) -> None:
    if len(command.pairs) % 2:
        raise ValueError("a field has no value")


def _check_scores(command: commands.ZAdd) -> None:
    for score, _ in command.scored:
        if isnan(score):
            raise ValueError("a score is not a number")


def _check_put_back(command: commands.PutBack) -> None:
    if len(command.scores) not in (0, len(command.values)) or any(map(isnan, command.scores)):
        raise ValueError("a member has no score")


def _check_weights(command: commands.Combine | commands.CombineStore) -> None:
    if len(command.weights) not in (0, len(command.keys) - isinstance(command, commands.CombineStore)):
        raise ValueError("a source has no weight")


_CHECKS: dict[type[AnyCommand], Callable[[AnyCommand], object]] = {
    commands.HSet: _check_pairs,
    commands.ZAdd: _check_scores,
    commands.Combine: _check_weights,
    commands.CombineStore: _check_weights,
    commands.PutBack: _check_put_back,
    commands.XAdd: check_xadd,
    commands.XAddCapped: lambda it: most_fields(it.bodies),
    commands.StreamWrite: lambda it: most_fields(it.bodies),
    commands.StreamTake: _check_take,
    commands.XTrim: lambda it: check_trim(it.trim),
    commands.Publish: _check_kind,
    commands.PublishOnce: _check_kind,
    commands.RulesCopy: lambda it: commanded_from_bytes(it.commanded),
    commands.MembershipSet: _check_membership,
    commands.LevelSet: _check_level,
}


def _decoder(command: type[AnyCommand]) -> tuple[Callable[[Any], AnyCommand], Callable[[AnyCommand], object] | None]:
    """Returns the decoder of a command type, and its further check if it has one."""
    if command is ScriptCalls:
        return _decode_calls, None
    if command is commands.PartialAnswers:
        return _decode_answers, None
    decode = msgspec.msgpack.Decoder(command).decode
    if command in (commands.XAck, commands.BusAck):
        return partial(_decode_ack, command, decode), _CHECKS.get(command)
    return decode, _CHECKS.get(command)


_IN_TRANSACTIONS = {code: _decoder(kind) for code, kind in TYPES.items() if kind not in (Transaction, LongTransaction)}
_READS = {code: row for code, row in _IN_TRANSACTIONS.items() if FACTS[TYPES[code]].order is Order.READ}
_IN_SEQUENCES = {code: row for code, row in _IN_TRANSACTIONS.items() if code != CODES[ScriptCalls]}
_IN_SEQUENCES |= {code: _decoder(kind) for kind, code in _OTHER_STEPS.items()}

# The tables of `BatchCodec`. The configured rules have no code.
ENCODERS: dict[type, Any] = {kind: (code, _encode) for kind, code in CODES.items()}
ENCODERS |= {Transaction: (CODES[Transaction], _encode_transaction), Rules: (None, rules_to_bytes)}
ENCODERS[ScriptCalls] = CODES[ScriptCalls], _encode_calls
ENCODERS[commands.PartialAnswers] = CODES[commands.PartialAnswers], _encode_answers
ENCODERS[commands.StreamTake] = CODES[commands.StreamTake], _encode_take
DECODERS: dict[int | None, Any] = {code: _IN_TRANSACTIONS.get(code) for code in TYPES.keys() - ONLY_IN_TRANSACTIONS}
DECODERS |= {CODES[Transaction]: (decode_transaction, None), None: (rules_from_bytes, None)}
DECODERS[CODES[LongTransaction]] = _decoder(LongTransaction)
