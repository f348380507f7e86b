"""Turns the app's migrations off and on. test_django.py runs it, with the database's settings in $SETTINGS."""

import os
from unittest.mock import Mock

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connections, transaction
from django.db.models.signals import post_migrate
from django.test import override_settings

from riverbus.outbox.schema import TABLES


class NoMigrations:
    """Behaves like the value that pytest-django's --no-migrations gives to MIGRATION_MODULES."""

    def __contains__(self, label):
        return True

    def __getitem__(self, label):
        return None


def migrate(*arguments, **options):
    call_command("migrate", *arguments, verbosity=0, **options)


def has_tables(using="default"):
    return set(TABLES) <= set(connections[using].introspection.table_names())


def send(**_):
    with transaction.atomic():
        outbox.send("seed", "added", 1)


def check_test_database():
    """Creates the test database twice, as --keepdb does. An earlier app's receiver sends an event each time."""
    post_migrate.connect(send, sender=django.apps.apps.get_app_config("contenttypes"))
    for count in (1, 2):
        connections["default"].creation.create_test_db(verbosity=0, keepdb=True)
        assert len(outbox.waiting("seed")) == count
    post_migrate.disconnect(send, sender=django.apps.apps.get_app_config("contenttypes"))
    with override_settings(MIGRATION_MODULES=NoMigrations()):
        call_command("flush", interactive=False)
    migrate("riverbus")
    assert len(outbox.waiting("seed")) == 2, "neither a flush nor turning the migrations on loses events"
    migrate("riverbus", "zero")
    assert not has_tables()
    call_command("flush", interactive=False)
    assert not has_tables()
    with override_settings(MIGRATION_MODULES=NoMigrations()):
        migrate(run_syncdb=True)
    send()


def check_routers():
    only_second = Mock(allow_migrate=lambda db, label, **_: label != "riverbus" or db == "second")
    with override_settings(MIGRATION_MODULES={"riverbus": None}, DATABASE_ROUTERS=[only_second]):
        for alias in ("second", "third"):
            migrate(database=alias, run_syncdb=True)
    assert [has_tables("second"), has_tables("third")] == [True, False]


if __name__ == "__main__":
    databases = {alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"} for alias in ("second", "third")}
    exec(os.environ["SETTINGS"], {"DATABASES": databases})  # noqa: S102 - the test's own settings
    databases["default"]["TEST"]["MIGRATE"] = False
    settings.configure(DATABASES=databases, INSTALLED_APPS=["django.contrib.contenttypes", "riverbus.contrib.django"])
    django.setup()
    from riverbus.contrib.django import outbox

    check_test_database()
    check_routers()
