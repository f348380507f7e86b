"""Registers the app, its system check and its signal receivers."""

from __future__ import annotations

from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.db import connections, router
from django.db.models.signals import post_migrate, pre_migrate

from riverbus.contrib.django import tables


class RiverbusConfig(AppConfig):  # type: ignore[misc]
    name = "riverbus.contrib.django"
    label = "riverbus"

    def ready(self) -> None:
        checks.register(check_sqlite)
        pre_migrate.connect(tables.before_migrate, sender=self)
        post_migrate.connect(tables.after_migrate, sender=self)


def check_sqlite(**_: object) -> list[checks.Warning]:
    """Warns of deferred transactions. One that has read can't wait for the write lock, which a relay often has."""
    return [
        checks.Warning(
            f'The database {connection.alias!r} will fail with "database is locked" beside the outbox\'s relay.',
            hint='Set "transaction_mode": "IMMEDIATE" in its OPTIONS. That needs Django 5.1 or newer.',
            id="riverbus.W001",
        )
        for connection in connections.all()
        if _defers_locks(connection) and router.allow_migrate(connection.alias, RiverbusConfig.label)
    ]


def _defers_locks(connection: Any) -> bool:
    mode = connection.settings_dict["OPTIONS"].get("transaction_mode") or "DEFERRED"
    return bool(connection.vendor == "sqlite" and mode.upper() == "DEFERRED")
