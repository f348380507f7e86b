"""The writes that a leader accepts although its disk is full, because they remove data."""

from __future__ import annotations

from riverbus.commands import FACTS, Command, Order, Transaction
from riverbus.core.state.entries import decode_batch


def frees_space(command: Command) -> bool:
    """A transaction counts if it only removes and reads."""
    if type(command) is Transaction:
        return all(frees_space(each) or FACTS[type(each)].order is Order.READ for each in command.commands)
    return FACTS[type(command)].frees_space


def batch_frees_space(batch: bytes) -> bool:
    """Raises DamagedEntry, UnknownEntry."""
    return all(type(op) in FACTS and frees_space(op) for op in decode_batch(batch).ops)
