"""Tests for Django's own runner, which test_django.py copies into the guide's project."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from unittest.mock import Mock, patch
from uuid import uuid4

import pytest
from django.contrib.auth.models import Group, User
from django.core import checks
from django.core.management import call_command
from django.db import DatabaseError, connection, models, transaction
from django.http import Http404, JsonResponse
from django.shortcuts import get_object_or_404
from django.test import TestCase, TransactionTestCase
from django.utils.translation import gettext_lazy
from shop.models import Order

from riverbus.contrib.django import outbox
from riverbus.outbox import SnapshotError


def add_group():
    with transaction.atomic():
        outbox.send("groups", "added", Group.objects.create(name=uuid4()).pk)
    connection.close()


def elsewhere(function):
    """Calls a function with another connection."""
    with ThreadPoolExecutor() as threads:
        threads.submit(function).result()


def rewrite_orders():
    """Changes the IDs to integer and back to bigint, as migrations would."""
    big, small = Order._meta.pk, models.AutoField(primary_key=True)
    small.set_attributes_from_name("id")
    small.model = Order
    for old, new in ((big, small), (small, big)):
        with connection.schema_editor() as editor:
            editor.alter_field(Order, old, new)
    connection.close()


def set_tenant():
    statement = {
        "postgresql": "SELECT set_config('shop.tenant', '7', true)",
        "mysql": "SET @tenant = (SELECT count(*) + 7 FROM auth_user)",
        "sqlite": "SELECT count(*) FROM auth_user",
    }
    connection.connection.cursor().execute(statement[connection.vendor])


def before_each_query(execute, *arguments):
    set_tenant()
    return execute(*arguments)


@contextmanager
def at_each_begin():
    """Imitates a backend that runs a statement whenever a transaction begins."""

    def set_autocommit(autocommit, *arguments, usual=connection.set_autocommit, **options):
        usual(autocommit, *arguments, **options)
        if not autocommit:
            set_tenant()

    with patch.object(connection, "set_autocommit", set_autocommit):
        yield


class InOneTransaction(TestCase):
    def test_data_is_encoded_as_in_a_response(self):
        now = datetime(2030, 1, 2, 3, 4, 5, 678901, UTC)
        data = {1: [Decimal("1.50"), uuid4(), now, now.date(), now.time(), timedelta(1), gettext_lazy("%s 🙂")]}
        outbox.send("data", "set", data, socket_id="1.2")
        assert outbox.waiting("data") == [("set", json.loads(JsonResponse(data).content))]

    def test_bad_arguments_are_refused(self):
        with pytest.raises(TypeError, match="QuerySet"):
            outbox.send("data", "set", Group.objects.all())
        with pytest.raises(ValueError, match="prefix"), outbox.snapshot("1:data"):
            pass

    def test_a_snapshot_in_an_atomic_block_is_refused_as_in_production(self):
        with transaction.atomic(), pytest.raises(SnapshotError, match="atomic"), outbox.snapshot("a"):
            Group.objects.count()

    def test_deferred_transactions_of_sqlite_get_a_warning(self):
        assert checks.run_checks() == []
        with patch.dict(connection.settings_dict, OPTIONS={}):
            assert [each.id for each in checks.run_checks()] == ["riverbus.W001"] * (connection.vendor == "sqlite")


class WithCommits(TransactionTestCase):
    databases = "__all__"
    available_apps = ["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions", "shop"]
    available_apps += ["riverbus.contrib.django", "django.contrib.admin"]

    def setUp(self):
        with connection.cursor() as cursor:
            cursor.execute("DELETE FROM riverbus_outbox")

    def test_an_event_needs_a_transaction_that_commits(self):
        with pytest.raises(transaction.TransactionManagementError, match="atomic"):
            outbox.send("fate", "sent", None)
        for is_rolled_back in (True, False):
            with transaction.atomic():
                outbox.send("fate", "sent", is_rolled_back)
                transaction.set_rollback(is_rolled_back)
        assert outbox.waiting("fate") == [("sent", False)]

    def test_a_snapshot_neither_sees_nor_holds_up_a_writer(self):
        for count in range(3):
            with outbox.snapshot("groups") as position, ThreadPoolExecutor() as threads:
                threads.submit(add_group).result()
                with transaction.atomic():
                    assert Group.objects.count() == len(position["pending"]) == count

    def check_snapshot_with_tenant(self):
        with outbox.snapshot("groups") as position, connection.cursor() as cursor:
            elsewhere(add_group)
            assert Group.objects.count() == len(position["pending"]) == 0
            if connection.vendor != "sqlite":
                cursor.execute(
                    "SELECT " + ("@tenant" if connection.vendor == "mysql" else "current_setting('shop.tenant')")
                )
                assert int(cursor.fetchone()[0]) == 7
        if connection.vendor != "sqlite":
            with transaction.atomic():
                assert Group.objects.count() == 1
                elsewhere(add_group)
                assert Group.objects.count() == 2, "the isolation level is the usual one again"

    def test_an_execute_wrapper_may_query(self):
        with connection.execute_wrapper(before_each_query):
            self.check_snapshot_with_tenant()

    def test_a_backend_may_query_when_a_transaction_begins(self):
        with at_each_begin():
            self.check_snapshot_with_tenant()

    def test_a_rewritten_table_never_looks_empty(self):
        def count():
            return Order.objects.count()

        def count_or_404():
            return len([get_object_or_404(Order)])

        def count_in_a_savepoint():
            with suppress(Http404), transaction.atomic():
                return count_or_404()
            return 0

        Order.objects.create(user=User.objects.create_user("ann"))
        refusal = {
            "postgresql": lambda: pytest.raises(SnapshotError, match="shop_order"),
            "mysql": lambda: pytest.raises(SnapshotError, match="altered or renamed"),
            "sqlite": nullcontext,
        }
        for read in (count, count_or_404, count_in_a_savepoint):
            with refusal[connection.vendor](), outbox.snapshot("a"):
                elsewhere(rewrite_orders)
                found = read()
            with outbox.snapshot("a"):
                assert read() == 1
            assert connection.vendor != "sqlite" or found == 1

    def test_the_blocks_own_error_is_kept(self):
        with pytest.raises(Http404), outbox.snapshot("a"):
            get_object_or_404(Order)
        with pytest.raises(DatabaseError, match="absent"), outbox.snapshot("a"), connection.cursor() as cursor:
            cursor.execute("SELECT * FROM absent")

    def test_an_untrue_snapshot_is_refused(self):
        with transaction.atomic(), pytest.raises(SnapshotError, match="non_atomic_requests"), outbox.snapshot("a"):
            Group.objects.count()
        with pytest.raises(SnapshotError, match="lazy"), outbox.snapshot("a"):
            Group.objects.all()
        with pytest.raises(SnapshotError, match="must not send"), outbox.snapshot("a"):
            outbox.send("a", "sent", None)
        assert transaction.get_autocommit()
        assert outbox.waiting("a") == []
        transaction.set_autocommit(False)
        with pytest.raises(SnapshotError, match="autocommit"), outbox.snapshot("a"):
            Group.objects.count()
        transaction.set_autocommit(True)

    def test_reads_that_a_router_sends_away_are_refused(self):
        with self.settings(DATABASE_ROUTERS=[Mock(**{"db_for_read.return_value": "replica"})]):
            with pytest.raises(SnapshotError, match="'replica'"), outbox.snapshot("a"):
                Group.objects.count()
            with outbox.snapshot("a"):
                assert Group.objects.using("default").count() == 0

    def test_the_guides_view_works_under_atomic_requests(self):
        self.client.force_login(User.objects.create_user("ann"))
        with patch.dict(connection.settings_dict, ATOMIC_REQUESTS=True):
            assert self.client.get("/orders").json()["state"] == []

    def test_the_migration_is_reversible(self):
        for target, count in (("zero", 0), ("0001", 3)):
            call_command("migrate", "riverbus", target, verbosity=0)
            assert sum(name.startswith("riverbus") for name in connection.introspection.table_names()) == count
