"""Creates the outbox's tables."""

from typing import Any

from django.db import migrations

from riverbus.contrib.django.tables import missing_schema
from riverbus.outbox.schema import TABLES


def create_tables(apps: Any, schema_editor: Any) -> None:
    for statement in missing_schema(schema_editor.connection):
        schema_editor.execute(statement, params=None)


def drop_tables(apps: Any, schema_editor: Any) -> None:
    for table in TABLES:
        schema_editor.execute(f"DROP TABLE {table}")


class Migration(migrations.Migration):  # type: ignore[misc]
    initial = True
    # MySQL allows no DDL in a transaction. Elsewhere the migration has one of its own.
    operations = [migrations.RunPython(create_tables, drop_tables, atomic=False)]
