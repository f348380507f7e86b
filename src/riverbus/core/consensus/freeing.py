"""The writes that a leader accepts although its disk is full, because they remove data."""

from __future__ import annotations

from riverbus import commands
from riverbus.core.state.entries import WriteOp, decode_batch
from riverbus.core.state.operations import ONLY_IN_TRANSACTIONS, TYPES

_FREEING = frozenset(
    {
        commands.AclDelUser,
        commands.BusAck,
        commands.Del,
        commands.Erase,
        commands.Expire,
        commands.FlushAll,
        commands.FlushDatabase,
        commands.GetDel,
        commands.GetEx,
        commands.HooksSent,
        commands.RuleDel,
        commands.RuleSet,
        commands.RulesCopy,
        commands.XAck,
        commands.XAckDel,
        commands.XDel,
        commands.XDelEx,
        commands.XGroupDelConsumer,
        commands.XGroupDestroy,
        commands.XTrim,
    }
)
_READS = {noun for code, noun in TYPES.items() if code in ONLY_IN_TRANSACTIONS} - {commands.Publish}


def frees_space(noun: commands.Command) -> bool:
    """A transaction counts if it only removes and reads."""
    if type(noun) is commands.Transaction:
        return all(type(each) in _FREEING or type(each) in _READS for each in noun.commands)
    return type(noun) in _FREEING


def batch_frees_space(batch: bytes) -> bool:
    """Raises DamagedEntry, UnknownEntry."""
    return all(type(part) is WriteOp and frees_space(part.noun) for part in decode_batch(batch).parts)
