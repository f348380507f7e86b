"""Creates the outbox's tables in a project that has turned the app's migrations off, as test settings often do.

Without migrations, Django creates tables from models, but the outbox has no models. This module creates the tables as
early as possible, because the `post_migrate` receivers of other apps may send events. However, if the project has
migrations of its own, those run first, because one of them may create the outbox's tables.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from django.conf import settings
from django.db import connections, router

from riverbus.outbox.schema import SYNTAX, TABLES, schema_of

Plan = Sequence[tuple[Any, bool]]  # each migration, and whether it is being reversed


def missing_schema(connection: Any) -> list[str]:
    """Returns the statements that create the tables, or no statements if the tables exist."""
    return [] if set(TABLES) <= set(connection.introspection.table_names()) else schema_of(connection.vendor)


def before_migrate(app_config: Any, using: str, plan: Plan = (), **_: object) -> None:
    if not plan:
        _create_if_unmigrated(app_config.label, using)


def after_migrate(app_config: Any, using: str, plan: Plan = (), **_: object) -> None:
    """Also receives the signal of `flush`, which has no plan."""
    if any(not is_reversed for _, is_reversed in plan):
        _create_if_unmigrated(app_config.label, using)


def _create_if_unmigrated(label: str, using: str) -> None:
    modules = settings.MIGRATION_MODULES  # pytest-django's replacement for this dict has no `get`
    is_unmigrated = label in modules and modules[label] is None
    connection = connections[using]
    if not (is_unmigrated and connection.vendor in SYNTAX and router.allow_migrate(using, label)):
        return
    if statements := missing_schema(connection):
        with connection.schema_editor() as editor:
            for statement in statements:
                editor.execute(statement, params=None)
