"""Apps share each replicated table by one rule: an app that holds less than an equal share is never affected."""

import random
from collections import Counter

import pytest

from riverbus import limits
from riverbus.commands import (
    DurableOpen,
    DurableTarget,
    Hook,
    HooksSeen,
    HooksSent,
    PresenceMember,
    PresenceUpdate,
    PublishOnce,
    PublishRun,
    QueueHooks,
    RevokeTokens,
    SetString,
    Tenant,
    TenantsChange,
    Transaction,
    WebClientLeft,
    WebClientOpen,
    WithdrawAccess,
    XAdd,
)
from riverbus.core.access.revocations import long_term
from riverbus.core.model.levels import LEVEL, TENANTS
from riverbus.core.model.rules import UNLIMITED, Rules
from riverbus.core.model.runs import NumberRuns
from riverbus.core.model.shortages import TOO_MANY_KEYS, TOO_MANY_PRODUCERS, Lack, Shortage, shortage_in
from riverbus.core.model.tenants import Tenants
from riverbus.core.state import cursors
from riverbus.core.state.idempotency import sequences
from riverbus.core.state.table_shares import Handover, TableOwners
from riverbus.messages import PUBLISH
from tests.core.state.batches import BatchBuilder, results_in
from tests.core.state.shard import Shard, body, limit_table
from tests.core.state.test_app_shares import restart
from tests.golden import table_shares

ROWS = 24
SHARE = ROWS // 3  # two apps, and the names outside them
GREEDY, QUIET = Tenant("greedy", (b"prod:a:",)), Tenant("quiet", (b"prod:b:",))
OUTSIDER = Tenant("built-in", (b"plain-",))  # never given to a shard
NO_COLONS = Tenant("greedy", (b"aaaa-",)), Tenant("quiet", (b"bbbb-",))
WINDOW_MS = limits.PUBLISH_KEYS_MS


def limit_tables(monkeypatch, rows):
    for table in ("REVOCATIONS", "WEB_OFFSETS", "HOOKS"):
        limit_table(monkeypatch, table, rows)
    monkeypatch.setattr(limits, "PRESENCE_MEMBERS_MAX", rows)
    monkeypatch.setattr(limits, "PRESENCE_MEMORY_PERCENT", 0)
    monkeypatch.setattr(limits, "PUBLISH_KEYS_MAX", rows)
    monkeypatch.setattr(limits, "PUBLISH_KEYS_PART", UNLIMITED + 1)
    for name in ("PUBLISH_PRODUCERS_MIN", "PUBLISH_PRODUCERS_MAX", "PUBLISH_STRETCHES_MAX"):
        monkeypatch.setattr(sequences, name, rows)
    for name in ("DURABLE_NAMES_MAX", "DURABLE_LAPSED_MAX"):
        monkeypatch.setattr(cursors, name, rows)


@pytest.fixture
def small(monkeypatch):
    limit_tables(monkeypatch, ROWS)


def shard_of(*tenants, memory=limits.GIB):
    shard = Shard(Rules(shard_bytes_max=memory))
    shard.do(TenantsChange(tenants))
    return shard


def tables(shard):
    return shard.machine.keyspace.tables


def name(app, number):
    return b"%b%05d" % (app.prefixes[0], number)


def keyed(app, number):
    return PublishOnce(name(app, number % 100), PUBLISH, b"x", b"%d" % number)


def run(app, number):
    return PublishRun(name(app, 0), name(app, number), 0, (b"x",))


def member(app, number):
    return PresenceUpdate(1, (PresenceMember(name(app, number), b"ann"),))


def offset(app, number):
    return WebClientOpen(name(app, number), b"1", 1, (1,))


def ban(app, number):
    return WithdrawAccess(app.app_id, f"{number:0{12 - len(app.app_id)}}", 1000, "*")


def hook(app, number):
    return QueueHooks((Hook("member_added", name(app, number)),))


def cursor(app, number, keep_ms=10 * WINDOW_MS):
    return DurableOpen(b"default", name(app, number), 1, keep_ms, (DurableTarget("channel", name(app, 0)),))


REFUSING = keyed, run, member, offset, ban


def is_taken(reply):
    return bool(reply) and "OOM" not in str(reply) and "ERR" not in str(reply)


def taken(shard, row, app, numbers):
    """Applies the rows in one entry, and counts those that the shard has accepted."""
    builder = BatchBuilder(1)
    for number in numbers:
        builder.add_write(row(app, number))
    return sum(is_taken(result.reply) for result in results_in(shard.apply(builder)))


def hooks_by_app(shard):
    return Counter(each.channel[:-5] for _, each in tables(shard).hooks.waiting)


# --- tables that refuse -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("apps", [(GREEDY, QUIET), NO_COLONS])
@pytest.mark.parametrize("row", REFUSING)
def test_one_app_can_fill_a_table_and_another_still_gets_its_share(small, row, apps):
    greedy, quiet = apps
    shard = shard_of(*apps)
    assert taken(shard, row, greedy, range(2 * ROWS)) == ROWS
    restart(shard)
    assert taken(shard, row, greedy, [99]) == 0
    assert taken(shard, row, quiet, range(ROWS)) == SHARE
    restart(shard)
    assert taken(shard, row, quiet, [99]) == 0
    assert taken(shard, row, OUTSIDER, range(SHARE)) == SHARE


@pytest.mark.parametrize("row", REFUSING)
def test_a_cluster_without_apps_has_one_limit_whatever_its_names_are(small, row):
    shard = Shard(Rules())
    assert [taken(shard, row, app, range(2 * ROWS)) for app in (GREEDY, OUTSIDER)] == [ROWS, 0]


@pytest.mark.parametrize("row", REFUSING)
def test_among_a_thousand_apps_a_quiet_one_gets_half_of_the_margin(monkeypatch, row):
    limit_tables(monkeypatch, 320)
    shard = shard_of(GREEDY, QUIET, *(Tenant(str(at), (b"%d:" % at,)) for at in range(998)))
    assert taken(shard, row, GREEDY, range(400)) == 320
    assert taken(shard, row, QUIET, range(40)) in (19, 20)


@pytest.mark.parametrize(
    ("row", "lack", "outside"),
    [
        (keyed, Lack.IDEMPOTENCY_KEYS, TOO_MANY_KEYS.text),
        (run, Lack.PRODUCERS, TOO_MANY_PRODUCERS.text),
        (ban, Lack.REVOCATIONS, "ERR the tokens of"),
    ],
)
def test_a_refusal_names_the_app_and_the_limit_and_is_counted(small, row, lack, outside):
    shard = shard_of(GREEDY, QUIET)
    taken(shard, row, GREEDY, range(ROWS))
    taken(shard, row, OUTSIDER, range(SHARE))
    text = Shortage("greedy", lack).reply.text
    assert text.startswith("OOM app greedy ")
    assert "limits.retained" in text
    assert shortage_in(text.partition(" ")[2]) == Shortage("greedy", lack)
    assert shard.do(row(GREEDY, 99)) in (text, [text])
    assert outside in str(shard.do(row(OUTSIDER, 99)))
    assert shard.machine.store.refusals == {Shortage("greedy", lack): 1, Shortage("", lack): 1}


@pytest.mark.parametrize(("row", "lack"), [(keyed, Lack.IDEMPOTENCY_KEYS), (run, Lack.PRODUCERS)])
def test_a_transaction_is_refused_as_a_whole_for_the_app_without_a_share(small, row, lack):
    shard = shard_of(GREEDY, QUIET)
    taken(shard, row, GREEDY, range(ROWS))
    messages = shard.machine.store.messages
    assert shard.do(Transaction((), (row(QUIET, 0), row(GREEDY, 99)))) == Shortage("greedy", lack).reply.text
    assert shard.machine.store.messages == messages
    assert shard.machine.store.refusals == {Shortage("greedy", lack): 1}
    assert is_taken(shard.do(Transaction((), tuple(row(QUIET, number) for number in range(SHARE)))))


@pytest.mark.parametrize("row", [keyed, run])
def test_an_app_inherits_its_own_expired_rows_but_not_those_of_another(small, row):
    shard = shard_of(GREEDY, QUIET)
    taken(shard, row, QUIET, [0])
    shard.tick(1000)
    taken(shard, row, GREEDY, range(ROWS))
    assert taken(shard, row, QUIET, [1]) == 1
    shard.at_ms += WINDOW_MS - 1000
    assert taken(shard, row, GREEDY, [98]) == 0
    shard.at_ms += 1000
    assert taken(shard, row, GREEDY, [99]) == 1


def test_an_apps_rows_for_long_lived_tokens_count_for_the_app(small):
    shard = shard_of(GREEDY, QUIET)
    taken(shard, ban, GREEDY, range(ROWS))
    refusal = Shortage("greedy", Lack.REVOCATIONS).reply.text
    assert shard.do(RevokeTokens(long_term("greedy", 0)[0], "ann", 1000)) == refusal
    assert shard.do(RevokeTokens(long_term("quiet", 0)[0], "ann", 1000)) == 1


def test_the_keys_of_1310_requests_to_100_channels_refuse_no_quiet_app():
    shard = shard_of(GREEDY, QUIET, memory=32 * limits.MIB)
    shard.machine.invariants = lambda: None  # they would visit all keys after each request
    requests = (Transaction((), tuple(keyed(GREEDY, 100 * at + n) for n in range(100))) for at in range(1311))
    assert [is_taken(shard.do(request)) for request in requests] == [True] * 1310 + [False]
    assert taken(shard, keyed, GREEDY, range(10**6, 10**6 + 100)) == 72
    assert taken(shard, keyed, QUIET, range(300)) == 300


# --- tables that evict ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("event", "room"), [("member_added", ROWS), ("client_event", ROWS // 2)])
def test_the_app_with_the_most_webhook_events_loses_its_oldest(small, event, room):
    shard = shard_of(GREEDY, QUIET)
    shard.do(QueueHooks((Hook(event, name(QUIET, 0)),) * 3))
    restart(shard)
    shard.do(HooksSeen(1, 1, (Hook(event, name(GREEDY, 0)),) * 97))
    assert list(tables(shard).hooks.waiting.values()) == [1, 2, 3, *range(104 - room, 101)]


def test_web_clients_evict_only_offsets_of_their_own_app(small):
    shard = shard_of(GREEDY, QUIET)
    for web_client in (name(QUIET, 0), *(name(GREEDY, number) for number in range(2 * ROWS))):
        assert shard.do(WebClientLeft(web_client, b"1", (1,))) == 1
    assert list(tables(shard).web_clients.offsets)[:2] == [name(QUIET, 0), name(GREEDY, ROWS + 1)]


def test_a_flood_of_runs_evicts_only_the_numbers_of_its_own_app(small):
    shard = shard_of(GREEDY, QUIET)
    first_ids = [shard.do(run(app, 0)) for app in (QUIET, GREEDY)]
    for number in range(1, 2 * ROWS):
        shard.at_ms += 1
        shard.do(run(GREEDY, 0)._replace(sequence=number))
    restart(shard)
    assert tables(shard).sequences.count == ROWS
    assert shard.do(run(QUIET, 0)) == first_ids[0]
    assert shard.do(run(GREEDY, 0))[0].startswith("UNKNOWN")


def test_the_durable_names_of_one_app_displace_no_cursor_and_no_gap_of_another(small):
    shard = shard_of(GREEDY, QUIET)
    shard.do(cursor(QUIET, 1, keep_ms=0))
    shard.do(cursor(QUIET, 0))
    taken(shard, cursor, GREEDY, range(2 * ROWS))
    restart(shard)
    taken(shard, cursor, GREEDY, range(2 * ROWS, 4 * ROWS))
    assert (len(tables(shard).cursors.names), len(tables(shard).cursors.lapsed)) == (ROWS, ROWS)
    [[_, is_old]], [[_, _, *gap]] = shard.do(cursor(QUIET, 0)), shard.do(cursor(QUIET, 1))
    assert is_old
    assert gap


# --- tables and the shard's memory ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("row", "share"), [(keyed, 600), (run, 500), (member, 150), (offset, 90), (hook, 30)], ids=lambda it: str(it)[:16]
)
def test_an_app_that_fills_the_memory_takes_no_share_of_a_table(monkeypatch, row, share):
    for minimum in ("PRESENCE_MEMBERS_MAX", "WEB_OFFSETS_MIN", "HOOKS_MIN", "PUBLISH_KEYS_MAX"):
        monkeypatch.setattr(limits, minimum, 1)
    monkeypatch.setattr(sequences, "PUBLISH_PRODUCERS_MIN", 1)
    shard = shard_of(GREEDY, QUIET, memory=limits.MIB)
    for size in (100_000, 1000, 1):
        taken(shard, lambda app, n, size=size: SetString(name(app, size + n), bytes(size)), GREEDY, range(110))
    assert shard.machine.store.room < 250
    assert taken(shard, row, QUIET, range(share)) == share
    assert not tables(shard).hooks.dropped


def test_an_app_whose_rows_overdraw_the_memory_refuses_no_write_of_a_quiet_app():
    shard = shard_of(GREEDY, QUIET, *(Tenant(str(at), (b"%d:" % at,)) for at in range(998)), memory=limits.MIB)
    taken(shard, keyed, GREEDY, range(6000))
    assert shard.machine.store.room < -limits.MIB // 4
    value = bytes(10_000)  # ten times an equal share
    assert shard.do(SetString(name(QUIET, 0), value)) == "OK"
    assert is_taken(shard.do(Transaction((), (SetString(name(QUIET, 1), value), XAdd(name(QUIET, 2), body(value))))))


# --- changes of the tenants -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("row", [member, offset, ban])
def test_the_rows_of_an_earlier_release_are_charged_to_their_apps(small, row):
    shard = Shard(Rules(), TENANTS - 1)
    assert taken(shard, row, GREEDY, range(ROWS)) == ROWS
    shard.machine.store.level = LEVEL
    shard.do(TenantsChange((GREEDY, QUIET)))
    assert [taken(shard, row, app, range(50, 99)) for app in (GREEDY, QUIET)] == [0, SHARE]


def test_a_new_app_reads_no_table_that_has_only_rows_of_other_apps():
    shard = shard_of(GREEDY, QUIET)
    for row in (member, offset, hook, cursor):
        taken(shard, row, GREEDY, range(3))
    held, tenants = tables(shard), shard.machine.store.accounts.tenants

    def steps(table, after: Tenants):
        return list(table.hand_over(Handover(held.owners, TableOwners(after))))

    for table in (held.presence, held.web_clients, held.hooks, held.cursors):
        assert not steps(table, tenants.changed([Tenant("new", (b"prod:c:",)), GREEDY._replace(storage=1)], ["quiet"]))
        assert len(steps(table, tenants.changed([Tenant("inner", (b"prod:a:0",))], []))) > 3


def test_the_stored_story_has_rows_that_remember_their_apps():
    shard = Shard(Rules())
    for command in table_shares.ENTRIES:
        shard.do(command)
    restart(shard)
    assert tables(shard).kept_keys.held == {"tables-a": 1}
    assert [each.app for each in tables(shard).sequences.producers.values()] == ["tables-b"]
    assert [each.app for each in tables(shard).cursors.lapsed.values()] == ["tables-a"]


# --- properties -------------------------------------------------------------------------------------------------------


def test_numbers_can_be_added_in_any_order_and_removed_in_runs():
    dice, runs, model = random.Random(1), NumberRuns(), set()
    for _ in range(3000):
        start = stop = dice.randrange(40)
        while stop in model and (stop == start or dice.random() < 0.7):
            stop += 1
        if start in model:
            runs.remove(range(start, stop))
        else:
            runs.add(range(start, stop := start + 1))
        model ^= set(range(start, stop))
        assert (runs.first() if runs else None) == min(model, default=None)


def some_write(dice, app, number):
    other = dice.choice((GREEDY, QUIET, OUTSIDER))
    targets = DurableTarget("channel", name(app, 1)), DurableTarget("pattern", name(other, number % 2))
    return dice.choice(
        [
            *(row(app, number) for row in (*REFUSING, hook)),
            run(app, number % 3)._replace(sequence=dice.randrange(60)),
            cursor(app, number, dice.choice((0, WINDOW_MS)))._replace(user=b"%d" % (number % 2), targets=targets),
            PresenceUpdate(1, (), ((name(app, number), b"ann"),)),
            WebClientLeft(name(app, number), b"1", (1,)),
            HooksSeen(
                1, dice.randrange(10**6), (Hook("client_event", name(app, 0)), Hook("cache_miss", name(other, 0)))
            ),
            HooksSent(tuple(range(number * 2, number * 2 + 4))),
        ]
    )


@pytest.mark.parametrize("seed", range(3))
def test_a_replica_that_restores_snapshots_agrees_while_the_tenants_change(monkeypatch, seed):
    limit_tables(monkeypatch, 9)
    dice = random.Random(seed)
    steady, restless = shards = Shard(Rules(), TENANTS - 1), Shard(Rules(), TENANTS - 1)
    candidates = [
        GREEDY,
        QUIET,
        Tenant("inner", (b"prod:a:0001",)),
        Tenant("outer", (b"prod:",)),
        Tenant("all", (b"",)),
    ]
    for shard in shards:
        shard.machine.invariants = tables(shard).invariants  # those of keys and channels take much longer
    for step in range(400):
        command = some_write(dice, dice.choice((GREEDY, GREEDY, QUIET, OUTSIDER)), dice.randrange(40))
        if step > 60 and dice.random() < 0.06:
            dice.shuffle(candidates)
            command = TenantsChange(tuple(candidates[: dice.randrange(3)]), tuple(it.app_id for it in candidates[2:]))
        later_ms = dice.choice((0, 1, 1, 1, WINDOW_MS // 40))
        for shard in shards:
            shard.at_ms += later_ms
            shard.machine.store.level = TENANTS - (step < 50)
        assert steady.do(command) == restless.do(command), step
        if dice.random() < 0.1:
            restart(restless)
            restless.machine.invariants = tables(restless).invariants
    assert steady.machine.running_hash == restless.machine.running_hash
    one, other = (shard.machine.begin_snapshot() for shard in shards)
    assert one.next_slice(limits.MIB) == other.next_slice(limits.MIB)


@pytest.mark.parametrize("seed", range(2))
def test_an_app_below_its_share_loses_nothing_whatever_the_others_do(small, seed):
    dice, shard = random.Random(seed), shard_of(GREEDY, QUIET)
    own = [row(QUIET, number) for row in (*REFUSING, hook, cursor) for number in range(SHARE - 1)]
    dice.shuffle(own)
    first_replies = []
    for command in own:
        for _ in range(3):
            app, row = dice.choice((GREEDY, GREEDY, OUTSIDER)), dice.choice((*REFUSING, hook, cursor))
            taken(shard, row, app, dice.sample(range(1000), 6))
        shard.at_ms += 1
        first_replies.append(shard.do(command))
        assert is_taken(first_replies[-1]), command
    restart(shard)
    assert hooks_by_app(shard)[b"prod:b:"] == SHARE - 1
    for command, reply in zip(own, first_replies, strict=True):
        if type(command) in (PublishOnce, PublishRun):
            assert shard.do(command) == reply
        elif type(command) is DurableOpen:
            assert shard.do(command) == [[reply[0][0], True]]
