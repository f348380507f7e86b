"""Classifies operations to determine where a replica may pause while applying a log entry.

Readers must not see a partly applied entry. During a pause, the store's gate blocks reads of keys and channels, but it
does not block reads of presence, users, rules or the other tables. An entry therefore never pauses after an operation
on one of those tables. For the same reason, forwarding nodes and leaders never place a potentially expensive operation
(`MAY_BE_HEAVY`) after a table operation.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from riverbus import commands
from riverbus._native import Run
from riverbus.commands import FACTS
from riverbus.core.state.execute import ON_STREAMS, ON_VALUES

_SEQUENCES = commands.ScriptCalls, commands.ScriptAnswers, commands.PartialAnswers
_PUBLISHES = (Run, commands.Publish, commands.PublishOnce, commands.PublishRun, commands.PublishRuns)
_ON_KEYS = ON_STREAMS | ON_VALUES | {commands.Transaction, commands.LongTransaction}

BEHIND_GATE: frozenset[type] = _ON_KEYS | {*_PUBLISHES, *_SEQUENCES}
BEHIND_GATE |= {commands.HoldExpiry, commands.Evict, commands.StepClock}
BEHIND_GATE |= {commands.OutboxPart}  # outside the log, its receipt is read only for reports
BEHIND_GATE |= {commands.TenantsChange}  # it changes who is charged for the rows of tables, but no row
MAY_BE_HEAVY: frozenset[type] = frozenset(kind for kind in _ON_KEYS if FACTS[kind].is_plain is not True)
MAY_BE_HEAVY |= {commands.TenantsChange}

# How many rows of the large tables an operation changes. Routes and leaders bound their sum.
ROWS_OF: dict[type, Callable[[Any], int]] = {
    commands.PresenceUpdate: lambda it: len(it.come) + len(it.gone),
    commands.WebClientOpen: lambda _: 1,
    commands.WebClientAdmitted: lambda _: 1,
    commands.WebClientLeft: lambda _: 1,
    commands.WebClientsLost: lambda it: len(it.web_clients),
    commands.RevokeTokens: lambda _: 1,
    commands.WithdrawAccess: lambda _: 1,
    commands.CountSubscribers: lambda it: len(it.counts),
    commands.HooksSeen: lambda it: len(it.hooks),
    commands.HooksSent: lambda it: len(it.numbers),
    commands.HooksProgress: lambda it: it.rows,
}
ON_TABLES = frozenset(ROWS_OF)
