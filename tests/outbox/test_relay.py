"""Relays on each real database, step by step. test_faults.py has whole processes."""

import asyncio
import json
import sqlite3
from collections import Counter
from contextlib import closing, suppress
from random import Random

import pytest
from msgspec.structs import replace

import riverbus
from riverbus import limits, sync
from riverbus.messages.pusher import App
from riverbus.outbox import DatabaseError, Relay
from riverbus.outbox.batches import Batches, Overtaken
from riverbus.outbox.database import Database
from riverbus.outbox.drivers import Connection
from riverbus.outbox.events import INSERT, RESET_CHANNEL, RESET_EVENT, reset_data_for, row_of
from riverbus.outbox.positions import SELECT_POSITION, position_of
from riverbus.outbox.schema import FIRST_STATE
from tests.kit.databases import kinds
from tests.kit.waiting import until
from tests.runtime.pusher.serving import serving

only_sqlite = pytest.mark.parametrize("server", ["sqlite"], indirect=True)


@pytest.fixture
def bus():
    with sync.embedded() as bus:
        yield bus


@pytest.fixture
def database(url):
    with closing(Database(url)) as database:
        yield database


def send(sql, *values, channel="orders"):
    for value in values:
        sql.execute(INSERT, *row_of(channel, "paid", value))


def drain(database, bus, name=None):
    batches = Batches(database, bus, "", name)
    batches.finish_claimed()
    while batches.relay_next():
        pass
    return batches


def events(bus, channel="orders"):
    return [json.loads(message.payload) for message in bus.history(channel)]


def published(bus, channel="orders"):
    return ["reset" if event["event"] == RESET_EVENT else event["data"] for event in events(bus, channel)]


def back_up(sql):
    """Returns a function that puts the outbox's rows back as they are now."""
    tables = {table: sql.query(f"SELECT * FROM {table}") for table in ("riverbus_outbox", "riverbus_outbox_state")}

    def restore():
        for table, rows in tables.items():
            sql.execute(f"DELETE FROM {table}")
            for row in rows:
                sql.execute(f"INSERT INTO {table} VALUES ({', '.join(['%s'] * len(row))})", *row)

    return restore


class Killed(Exception):
    pass


class Interrupted:
    """Passes calls on, and first gives the name of each to `interrupt`."""

    def __init__(self, target, interrupt):
        self._target = target
        self._interrupt = interrupt

    def __getattr__(self, name):
        self._interrupt(name)
        return getattr(self._target, name)


def die_before(step, database, bus):
    def interrupt(name):
        if name == step:
            raise Killed

    with pytest.raises(Killed):
        drain(Interrupted(database, interrupt), bus)


def is_contained(event, position):
    batch, id_, _ = event["outbox_row"].split(":")
    return int(batch) <= position["batch"] or int(id_) in position["pending"]


@pytest.mark.parametrize("shards", [1, 3])
def test_relays_that_die_or_freeze_at_any_step_publish_once_and_every_position_is_exact(database, sql, shards):
    dice = Random(shards)
    sent = {channel: [] for channel in ("a", "b", "c")}
    snapshots = []

    def run_relay(depth):
        def interrupt(_):
            channel = dice.choice(list(sent))
            if dice.random() < 0.4:
                sent[channel].append(len(snapshots))
                send(sql, len(snapshots), channel=channel)
            snapshots.append((channel, list(sent[channel]), position_of(sql.query(SELECT_POSITION, channel))))
            if depth < 2 and dice.random() < 0.1:  # this relay is frozen meanwhile
                bus.execute("FLUSHDB")
                run_relay(depth + 1)
            if dice.random() < 0.08:
                raise Killed

        with suppress(Killed, Overtaken):
            drain(Interrupted(database, interrupt), Interrupted(bus, interrupt))

    with sync.embedded(settings={"node": {"shards": shards}}) as bus:
        for _ in range(30):
            run_relay(0)
        drain(database, bus)
        assert {channel: published(bus, channel) for channel in sent} == sent
        assert published(bus, RESET_CHANNEL) == ["reset"]  # of the first start
        history = {channel: events(bus, channel) for channel in sent}
    assert database.count_waiting() == 0
    for channel, state, position in snapshots:
        assert [event["data"] for event in history[channel] if is_contained(event, position)] == state


@pytest.mark.parametrize("server", kinds("postgresql", "mariadb"), indirect=True)
@pytest.mark.parametrize(("count", "end"), [(2, "COMMIT"), (40, "ROLLBACK"), (1200, "COMMIT")])
def test_an_open_transaction_holds_up_only_its_own_event(database, sql, url, bus, count, end):
    with closing(Connection(url)) as slow:
        send(sql, 0)
        slow.execute("BEGIN")
        send(slow, "slow")
        send(sql, *range(1, count))
        drain(database, bus)
        assert published(bus) == list(range(count))
        slow.execute(end)
    drain(database, bus)
    assert published(bus)[count:] == (["slow"] if end == "COMMIT" else [])


def test_rows_of_uneven_sizes_keep_their_order(database, sql, bus):
    largest = limits.SQL_OUTBOX_DATA_BYTES_MAX - 2
    values = ["x" * size for size in (0, 250_000, largest, 1, largest, 9000)]
    send(sql, *values)
    drain(database, bus)
    assert published(bus) == values


def test_flushall_between_a_publish_and_its_deletion_causes_no_repeat(database, sql, bus):
    send(sql, 1)
    die_before("delete_rows", database, bus)
    bus.execute("FLUSHALL")
    send(sql, 2)
    drain(database, bus)
    assert (published(bus), published(bus, RESET_CHANNEL)) == ([2], [])


@pytest.mark.parametrize("death", ["keep_refused", "send_reset", "delete_rows"])
def test_a_refused_row_is_kept_and_reported_and_can_be_sent_again(database, sql, bus, caplog, death):
    large = "x" * 2000
    bus.execute("BUS.RULE", "SET", "orders", "PAYLOAD", 1000)
    send(sql, 1, large, 3)
    die_before(death, database, bus)
    bus.execute("BUS.RULE", "DEL", "orders")
    drain(database, bus)
    assert published(bus)[:3] == [1, 3, "reset"]
    [kept] = database.refused(10)
    assert (kept.id, "1000" in kept.reason) == (2, True)
    assert "row 2 for 'orders' was rejected, and is kept" in caplog.text
    assert bus.execute("BUS.OUTBOX", "LIST")[0][b"refused"] == 1

    assert [database.retry_refused(), database.retry_refused()] == [1, 0]
    drain(database, bus)
    assert events(bus)[-1] == {"event": "paid", "data": large}  # without its row, so that pages load again


@only_sqlite
def test_a_channel_that_refuses_even_a_reset_causes_no_endless_resets(database, sql, bus):
    bus.execute("BUS.RULE", "SET", "orders", "PAYLOAD", 10)
    send(sql, 1)
    drain(database, bus)
    assert (database.count_waiting(), database.count_refused()) == (0, 1)


def test_the_pages_of_a_forbidden_channel_are_reset_through_the_common_channel(database, sql, bus):
    bus.execute("ACL", "SETUSER", "default", "resetchannels", f"&{database.name}", f"&{RESET_CHANNEL}")
    send(sql, 1)
    drain(database, bus)
    assert [event["data"] for event in events(bus, RESET_CHANNEL)] == [{}, json.loads(reset_data_for("orders"))]
    assert reset_data_for("private-orders.7") == '{"channel_hash":48699}'  # as in tests/js/live/in_virtual_time.mjs


def test_a_refused_reset_of_all_pages_is_kept_and_can_be_sent_again(database, sql, bus):
    bus.execute("ACL", "SETUSER", "default", "resetchannels", f"&{database.name}")
    send(sql, 1, 2)
    drain(database, bus)
    drain(database, bus)
    assert [row.channel for row in database.refused(10)] == [RESET_CHANNEL, "orders", "orders"]
    assert bus.execute("BUS.OUTBOX", "LIST")[0][b"refused"] == 3
    bus.execute("ACL", "SETUSER", "default", "allchannels")
    database.retry_refused()
    drain(database, bus)
    assert (published(bus, RESET_CHANNEL), published(bus), database.count_refused()) == (["reset"], [1, 2], 0)


@pytest.mark.parametrize("lost_batches", [1, 3])
def test_a_restored_database_resets_all_pages_and_loses_no_new_event(database, sql, bus, lost_batches):
    drain(database, bus)
    restore = back_up(sql)
    for _ in range(lost_batches):
        send(sql, "lost")
        running = drain(database, bus)
    restore()
    send(sql, "new")
    with pytest.raises(Overtaken):
        running.relay_next()
    drain(database, bus)
    assert published(bus) == ["lost"] * lost_batches + ["new"]
    assert published(bus, RESET_CHANNEL) == ["reset"] * 2


def test_a_deletion_that_a_failover_has_lost_causes_no_repeat(database, sql, bus):
    send(sql, 1)
    die_before("delete_rows", database, bus)
    restore = back_up(sql)
    running = drain(database, bus)
    restore()
    send(sql, 2)
    assert running.relay_next() + running.relay_next() == 1
    assert published(bus) == [1, 2]


def test_a_new_row_with_the_id_of_a_published_one_is_published(database, sql, bus):
    send(sql, 1)
    sql.execute("UPDATE riverbus_outbox SET created_ms = created_ms - 1000")
    drain(database, bus)
    sql.execute("INSERT INTO riverbus_outbox (id, channel, event, data) VALUES (1, 'orders', 'paid', '2')")
    drain(database, bus)
    assert published(bus) == [1, 2]


@pytest.mark.parametrize(("age_ms", "resets"), [(-60_000, 2), (60_000, 1)], ids=["restarted", "committed late"])
def test_a_lower_id_resets_all_pages_only_if_its_row_is_newer(database, sql, bus, age_ms, resets):
    insert = "INSERT INTO riverbus_outbox (id, channel, event, data) VALUES (%s, 'orders', 'paid', %s)"
    sql.execute(insert, 500, "1")
    drain(database, bus)
    sql.execute(insert, 1, "2")
    sql.execute("UPDATE riverbus_outbox SET created_ms = created_ms - %s", age_ms)
    drain(database, bus)
    assert (published(bus), published(bus, RESET_CHANNEL)) == ([1, 2], ["reset"] * resets)


def test_an_empty_bus_gets_a_reset_and_the_batch_that_was_claimed(database, sql, bus):
    drain(database, bus)
    send(sql, 1)
    die_before("rows_of", database, bus)
    send(sql, 2)
    with sync.embedded() as empty:
        drain(database, empty)
        assert (published(empty), published(empty, RESET_CHANNEL)) == ([1, 2], ["reset"])


@only_sqlite
def test_a_new_name_causes_no_repeat_and_holds_for_all_relays(database, sql, bus):
    send(sql, 1)
    die_before("delete_rows", database, bus)
    drain(database, bus, "renamed")
    send(sql, 2)
    drain(database, bus)
    assert [event["outbox_row"] for event in events(bus)] == [f"2:1:{database.name}", "4:2:renamed"]


def test_the_bus_learns_the_age_of_the_oldest_row(database, sql, bus):
    send(sql, 1)
    sql.execute("UPDATE riverbus_outbox SET created_ms = created_ms - 3600000")
    die_before("delete_rows", database, bus)
    assert bus.execute("BUS.OUTBOX", "LIST")[0][b"oldest_ms"] == pytest.approx(3_600_000, rel=0.1)


@only_sqlite
def test_bytes_that_are_no_text_hold_up_no_row(database, sql, bus):
    with pytest.raises(DatabaseError, match="must"):
        sql.execute(INSERT, "orders", sqlite3.Binary(b"paid"), "1", None)
    sql.execute("INSERT INTO riverbus_outbox (channel, event, data) VALUES ('orders', 'e', CAST(x'22ff22' AS text))")
    drain(database, bus)
    assert published(bus) == ["\ufffd"]


@only_sqlite
async def test_a_relay_in_a_thread_names_its_problem_and_goes_on_when_that_is_gone(url, sql, bus, caplog):
    sql.execute("DELETE FROM riverbus_outbox_state")
    send(sql, 1)
    with Relay(url, bus):
        await until(lambda: FIRST_STATE in caplog.text, "the remedy is logged")
        sql.execute(FIRST_STATE)
        await until(lambda: published(bus) == [1], "the row is published")


@only_sqlite
async def test_rows_wait_while_their_app_is_disabled_or_above_its_rate(url, sql, database, caplog):
    app = App(id="shop", key="key", secret="secret", prefix=b"shop:", data_max=1, events_per_second=3, is_enabled=False)
    send(sql, *range(100, 105))
    async with serving(app) as served:
        node, bus_url = served.cluster.nodes[1], f"redis://127.0.0.1:{await served.cluster.listen(1)}"
        relay = Relay(url, bus_url, app="shop")
        relay.start()
        try:
            await until(lambda: "app shop: this app is disabled" in caplog.text, "the problem is logged")
            assert database.count_waiting() == 5
            node.take(node.engine.pusher.configure, [replace(app, is_enabled=True)])
            await until(lambda: not database.count_waiting(), "the rows are published")
        finally:
            await asyncio.to_thread(relay.stop)
        async with riverbus.connect(bus_url) as bus:
            found = [json.loads(message.payload) for message in await bus.history("shop:orders")]
    assert [each["data"] for each in found] == list(range(100, 105))
    assert max(Counter(each["outbox_row"].partition(":")[0] for each in found).values()) == 3


@only_sqlite
async def test_a_relay_for_an_unknown_app_keeps_the_rows(url, sql, database, bus, caplog):
    send(sql, 1)
    with Relay(url, bus, app="shpo"):
        await until(lambda: "got 'shpo'" in caplog.text, "the mistake is logged")
    assert database.count_waiting() == 1
