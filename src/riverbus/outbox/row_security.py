"""Finds out whether PostgreSQL's row-level security may hide rows of the outbox's tables from a relay.

A hidden row causes no error, and a test row would reveal only the policies that happen to hide that row. This module
therefore evaluates the policies for a row of NULLs, which SQL treats as unknown values. For example, `true` and
`current_user = 'relay' OR tenant = 7` allow that row, while `tenant = 7` does not.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

Query = Callable[..., Sequence[Any]]

_HIDDEN_ROWS = (
    "row-level security may hide rows of {table} from this user. The user needs BYPASSRLS, or a policy such as: "
    "CREATE POLICY relay ON {table} TO <user> USING (true)"
)
_SELECT, _UPDATE, _DELETE = "rwd"  # values of `pg_policy.polcmd`
_COMMANDS = {
    "riverbus_outbox": (_SELECT, _DELETE),
    "riverbus_outbox_state": (_SELECT, _UPDATE),
    "riverbus_outbox_refused": (_SELECT,),
}
_POLICIES = (
    "SELECT polpermissive, pg_get_expr(polqual, polrelid) FROM pg_policy "
    "WHERE polrelid = CAST(%s AS regclass) AND polcmd IN ('*', %s) AND polqual IS NOT NULL "
    "AND EXISTS (SELECT 1 FROM unnest(polroles) r WHERE CASE r WHEN 0 THEN true ELSE pg_has_role(r, 'USAGE') END)"
)


def find_hidden_rows(query: Query) -> str | None:
    """Returns a description of the problem if any of the tables may have rows that this user cannot see or change."""
    [are_active] = query("SELECT " + ", ".join(f"row_security_active('{table}')" for table in _COMMANDS))
    for (table, commands), is_active in zip(_COMMANDS.items(), are_active, strict=True):
        if is_active and not all(_allows_any_row(query, table, command) for command in commands):
            return _HIDDEN_ROWS.format(table=table)
    return None


def _allows_any_row(query: Query, table: str, command: str) -> bool:
    policies = [(is_permissive, f"({test})") for is_permissive, test in query(_POLICIES, table, command)]
    permissive = " OR ".join([test for is_permissive, test in policies if is_permissive]) or "false"
    tests = " AND ".join([f"({permissive})", *[test for is_permissive, test in policies if not is_permissive]])
    [(is_allowed,)] = query(f"SELECT {tests.replace('%', '%%')} FROM (SELECT (CAST(NULL AS {table})).*) {table}")
    return bool(is_allowed)
