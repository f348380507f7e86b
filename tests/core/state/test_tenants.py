"""Apps share a shard's memory and disk by one rule: the largest is trimmed or refused first."""

import random

import pytest

from riverbus._native import Owners, Volume
from riverbus.commands import (
    BusAck,
    Del,
    Hook,
    MemoryShare,
    MSet,
    QueueHooks,
    Rename,
    RuleChange,
    SetString,
    StoredShare,
    Tenant,
    TenantsChange,
    Transaction,
    XAdd,
    XGroupCreate,
    XReadGroup,
    stored_name,
)
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.rules import CACHE_AGE_MS, LIMITS, SHARED, ChannelRule, Rules, cache_rule
from riverbus.core.model.shares import room_of
from riverbus.core.model.shortages import OUT_OF_MEMORY, Lack, Shortage
from riverbus.core.state import recounting
from riverbus.core.state.channels import store
from riverbus.messages import ID_MIN
from tests.core.state.batches import BatchBuilder
from tests.core.state.channels.test_ranking import reloaded
from tests.core.state.shard import Shard, body, machine_at
from tests.core.state.test_on_disk import PLENTY, Restless, entry_of, replies_of, some_setting, some_write
from tests.core.state.traffic import RULES, visible

BUDGET = 300_000
GREEDY, QUIET = Tenant("greedy", (b"prod:a:",)), Tenant("quiet", (b"prod:b:",))
NO_MEMORY = Shortage("greedy", Lack.MEMORY).reply.text
KILOBYTE = body(bytes(1000))


def shard_of(*tenants, rules=None):
    shard = Shard(rules or Rules(default=ChannelRule(streams=SHARED), shard_bytes_max=BUDGET))
    shard.do(TenantsChange(tenants))
    return shard


def usage(shard):
    return shard.machine.store.accounts.usage()


def flood(shard, prefix, channels):
    for start in range(0, channels, 200):
        builder = BatchBuilder(1)
        for number in range(start, start + 200):
            builder.add_run(b"%b%d" % (prefix, number), 0, [b"x"])
        shard.apply(builder)


def fill(shard, write):
    """Repeats a write until it is refused, and returns the refusal."""
    replies = (shard.do(write(number)) for number in range(2000))
    return next(reply for reply in replies if "OOM" in str(reply))


def appending(key):
    return lambda _: XAdd(key, KILOBYTE)


def setting(prefix):
    return lambda number: SetString(b"%b%d" % (prefix, number), bytes(3000))


def in_transaction(write):
    return lambda number: Transaction((), (write(number),))


FILLERS = {
    "stream": appending(b"prod:a:log"),
    "keys": setting(b"prod:a:"),
    "keys of another database": setting(stored_name(b"prod:a:", 3)),
    "transactions": in_transaction(setting(b"prod:a:")),
    "MSET": lambda number: MSet((b"prod:a:%d" % number, b"prod:a:x%d" % number), (bytes(2000),) * 2),
}


@pytest.mark.parametrize("seed", range(3))
def test_the_longest_prefix_decides_the_owner(seed):
    dice = random.Random(seed)

    def word():
        return bytes(dice.choices(b"ab\xff", k=dice.randint(0, 5)))

    prefixes = {word(): number for number in range(1, 30)}
    owners = Owners(list(prefixes.items()))
    for name in (word() for _ in range(500)):
        longest = max((prefix for prefix in prefixes if name.startswith(prefix)), key=len, default=None)
        assert owners.find(name) == owners.find(stored_name(name, 7)) == prefixes.get(longest, 0)


@pytest.mark.parametrize("tenants", [2, 3, 1000])
def test_the_rule_lends_little_and_refuses_the_largest_first(tenants):
    limit = 10**7
    assert room_of(0, 0, limit, tenants) == limit
    assert room_of(limit, limit, limit, tenants) == 0
    assert room_of(0, limit, limit, tenants) >= max(limit // tenants, limit // 16)
    assert room_of(1000, limit, limit, tenants) > room_of(2000, limit, limit, tenants)
    total = 0
    for _ in range(tenants):
        total += room_of(0, total, limit, tenants)
    assert total <= 2 * limit + limit // 8


@pytest.mark.parametrize("idle_apps", [0, 998])
def test_many_small_channels_of_one_app_take_no_history_from_another(idle_apps):
    shard = shard_of(GREEDY, QUIET, *(Tenant(str(it), (b"%d:" % it,)) for it in range(idle_apps)))
    shard.publish(b"prod:b:news", *[bytes(100)] * 300)
    shard.publish(b"prod:b:cache-price", b"42")
    shard.publish(b"outside", b"hello")
    flood(shard, b"prod:a:", 2000)
    assert [shard.machine.length(name) for name in (b"prod:b:news", b"prod:b:cache-price", b"outside")] == [300, 1, 1]
    assert 0.95 * BUDGET < shard.machine.store.memory_bytes <= BUDGET


def test_the_channels_that_one_app_makes_a_shard_forget_cause_no_gap_in_another(monkeypatch):
    monkeypatch.setattr(store, "TOMBSTONES_MAX", 50)
    shard = shard_of(GREEDY, QUIET)
    seen = shard.publish(b"prod:b:idle", b"1")
    shard.tick(DEFAULT.age_ms)
    flood(shard, b"prod:a:", 1600)
    shard.do(TenantsChange((Tenant("new", (b"prod:c:",)),)))
    shard.machine = reloaded(shard.machine)
    assert b"prod:b:idle" not in shard.machine.store.tombstones
    gaps = {name: shard.machine.read_after(name, seen).gap_until for name in (b"prod:a:any", b"prod:b:idle", b"other")}
    assert gaps == {b"prod:a:any": shard.machine.store.floor, b"prod:b:idle": None, b"other": None}
    assert shard.machine.read_after(b"prod:b:idle", ID_MIN).gap_until == seen
    shard.do(TenantsChange(dropped=("greedy",)))
    assert shard.machine.read_after(b"prod:a:any", seen).gap_until == shard.machine.store.floor
    assert shard.machine.read_after(b"prod:b:idle", seen).gap_until is None


def test_two_greedy_apps_end_with_equal_parts():
    shard = shard_of(GREEDY, QUIET)
    flood(shard, b"prod:a:", 1600)
    assert usage(shard)["greedy"].memory > 0.99 * BUDGET
    flood(shard, b"prod:b:", 1600)
    assert abs(usage(shard)["greedy"].memory - usage(shard)["quiet"].memory) < 1000


@pytest.mark.parametrize("filler", FILLERS)
def test_an_app_that_fills_the_memory_is_refused_and_no_other(filler):
    shard = shard_of(GREEDY, QUIET)
    shard.publish(b"prod:b:news", *[bytes(100)] * 300)
    assert fill(shard, FILLERS[filler]) == NO_MEMORY
    assert usage(shard)["greedy"].memory > 0.95 * BUDGET
    for write in (appending(b"prod:b:log"), setting(b"prod:b:"), in_transaction(setting(b"prod:b:t")), setting(b"")):
        assert not any("OOM" in str(shard.do(write(number))) for number in range(5))
    assert shard.machine.length(b"prod:b:news") == 300
    assert shard.machine.store.refusals == {Shortage("greedy", Lack.MEMORY): 1}
    assert shard.machine.store.next_due_ms(shard.at_ms) > shard.at_ms, "a leader would propose entries for ever"


def test_the_names_outside_the_apps_are_one_more_tenant():
    shard = shard_of(QUIET)
    assert fill(shard, setting(b"cache:")) == OUT_OF_MEMORY.text
    assert fill(shard, setting(b"prod:b:")) == Shortage("quiet", Lack.MEMORY).reply.text
    assert 0.48 * BUDGET < usage(shard)["quiet"].memory <= BUDGET / 2


def test_a_stopped_consumer_fills_the_disk_only_for_its_own_app():
    shard = shard_of(GREEDY, QUIET)
    shard.do(StoredShare(100_000))
    for channel in (b"prod:a:jobs", b"prod:b:jobs"):
        shard.do(XGroupCreate(channel, b"g", ID_MIN, True))
    replies = [shard.publish(b"prod:a:jobs", bytes(5000)) for _ in range(25)]
    assert replies[-1] == Shortage("greedy", Lack.DISK).reply.text
    published = [shard.publish(b"prod:b:jobs", bytes(100)) for _ in range(100)]
    shard.do(XReadGroup(b"g", b"c", (b"prod:b:jobs",), (None,)))
    assert shard.do(BusAck(b"prod:b:jobs", b"g", published)) == 100
    assert shard.machine.length(b"prod:b:jobs") == 100, "what its group has processed is still history"


@pytest.mark.parametrize("on_disk", [False, True])
@pytest.mark.parametrize("filler", FILLERS)
def test_storage_trims_an_apps_history_and_then_refuses_its_writes(filler, on_disk):
    shard = shard_of(GREEDY._replace(storage=50_000), QUIET)
    if on_disk:
        shard.do(StoredShare(PLENTY))
    flood(shard, b"prod:a:channel-", 400)
    assert 49_000 < sum(usage(shard)["greedy"]) <= 50_000
    assert fill(shard, FILLERS[filler]) == Shortage("greedy", Lack.STORAGE).reply.text
    assert 42_000 < sum(usage(shard)["greedy"]) <= 50_000
    assert shard.do(SetString(b"prod:b:large", bytes(100_000))) == "OK"
    assert shard.machine.store.cut.memory == shard.machine.store.cut.refused == 0, "the cluster lacks nothing"


def test_an_app_at_its_limit_can_replace_what_it_deletes():
    shard = shard_of(GREEDY._replace(storage=50_000))
    fill(shard, setting(b"prod:a:"))
    assert shard.do(SetString(b"prod:a:0", bytes(3000))) == "OK"
    assert shard.do(Transaction((), (Del((b"prod:a:0",)), SetString(b"prod:a:new", bytes(2900))))) == [1, "OK"]


@pytest.mark.parametrize("on_disk", [False, True])
def test_a_renamed_stream_is_charged_to_its_new_owner(on_disk):
    shard = shard_of(GREEDY, QUIET)
    if on_disk:
        shard.do(StoredShare(PLENTY))
    shard.do(XAdd(b"prod:a:log", body(bytes(20_000))))
    shard.do(Rename(b"prod:a:log", b"prod:b:log"))
    assert sum(usage(shard)["greedy"]) < 1000 < 20_000 < sum(usage(shard)["quiet"])


def test_existing_data_is_charged_to_a_new_app_in_bounded_steps(monkeypatch):
    monkeypatch.setattr(recounting, "NAMES_PER_STEP", 100)
    with_app, without = shard_of(GREEDY), shard_of()
    for shard in (with_app, without):
        shard.do(StoredShare(PLENTY))
        flood(shard, b"prod:a:", 200)
        for number in range(40):
            shard.do(XAdd(b"prod:a:log-%d" % number, KILOBYTE))
            shard.do(SetString(b"prod:a:key-%d" % number, b"1"))
    without.do(TenantsChange((GREEDY,)))
    steps = 1
    while without.machine.store.accounts.is_recounting:
        assert usage(without) != usage(with_app)
        without.do(TenantsChange((QUIET,)))  # it must wait
        steps += 1
    assert steps > 3
    assert usage(without) == usage(with_app)
    assert list(without.machine.store.accounts.tenants.by_id) == ["greedy"]


def test_an_entry_pauses_while_it_charges_many_rows_of_tables_to_a_new_app():
    shard = shard_of(QUIET)
    shard.do(QueueHooks(tuple(Hook("channel_occupied", b"prod:a:%d" % number) for number in range(2000))))
    entry, index = entry_of(shard.at_ms, TenantsChange((GREEDY,))), shard.machine.applied_index + 1
    steps = next(count for count in range(1, 1000) if shard.machine.step(index, entry, False) is not None)
    assert steps > 3


def some_change(dice):
    put = [Tenant(app, (dice.choice([b"a", b"b", b"c", b""]),), dice.choice([0, 0, 6000])) for app in "xyz"]
    put = [it._replace(history=dice.choice([None, (dice.choice([None, 3]), 200, None)])) for it in put]
    return TenantsChange(tuple(dice.sample(put, dice.randint(0, 2))), tuple(dice.sample("xyz", dice.randint(0, 1))))


@pytest.mark.sampled
@pytest.mark.parametrize("seed", [0, 1, 170, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 170))])
def test_replicas_agree_on_the_accounts_while_apps_come_and_go(seed, monkeypatch):
    monkeypatch.setattr(recounting, "NAMES_PER_STEP", 3)
    dice, at_ms = random.Random(seed), 10**6
    calm, restless = machine_at(LEVEL, RULES), Restless(dice, Volume.in_memory(0))
    for index in range(1, 300):
        at_ms += dice.choice([0, 1, 60])
        settings = [StoredShare(PLENTY)] * (index == 100) + [some_setting(dice, at_ms)] * (dice.random() < 0.1)
        settings += [MemoryShare(dice.choice([9000, 30_000]))] * (dice.random() < 0.05)
        writes = [some_write(dice, calm) for _ in range(dice.randint(1, 2))]
        entry = entry_of(at_ms, *settings, *writes, *[some_change(dice)] * (dice.random() < 0.3))
        assert replies_of(restless.apply(entry)) == replies_of(calm.apply(index, entry, True))
        assert restless.machine.running_hash == calm.running_hash
        assert restless.machine.store.accounts.usage() == calm.store.accounts.usage()
        if not index % 20:
            restless.machine.invariants()
            assert visible(restless.machine) == visible(calm)
    assert restless.restarts


# --- an app's default retention ---------------------------------------------------------------------------------------

HOUR_MS = 3_600_000
DEFAULT = ChannelRule()


def limits_of(shard, name):
    window = shard.machine.store.window_for(name)
    return window.count, window.age_ms, window.bytes


def shard_with_defaults(*channels):
    rules = Rules(channels=(*channels, cache_rule("prod:?:", DEFAULT)))
    return shard_of(GREEDY._replace(history=(2, HOUR_MS, None)), QUIET, rules=rules)


def test_an_apps_defaults_hold_for_its_channels_alone():
    shard = shard_with_defaults()
    for name in (b"prod:a:news", b"prod:b:news"):
        shard.publish(name, b"1", b"2", b"3")
    assert (shard.machine.length(b"prod:a:news"), shard.machine.length(b"prod:b:news")) == (2, 3)
    shard.tick(HOUR_MS - 1)
    shard.machine = reloaded(shard.machine)
    assert (shard.machine.length(b"prod:a:news"), shard.machine.length(b"prod:b:news")) == (2, 0)
    shard.tick(1)
    assert shard.machine.store.channels == 0


@pytest.mark.parametrize("pattern", ["*", "prod:*", "prod:?:*s", "prod:?:*news"])
@pytest.mark.parametrize("is_commanded", [False, True])
def test_a_rule_that_sets_only_bytes_keeps_the_other_values(pattern, is_commanded):
    shard = shard_with_defaults(*[ChannelRule(pattern, bytes=999, omitted=LIMITS[:2])] * (not is_commanded))
    if is_commanded:
        shard.do(RuleChange(pattern.encode(), size=999))
    assert limits_of(shard, b"prod:a:news") == limits_of(shard, b"prod:a:cache-news") == (2, HOUR_MS, 999)
    assert limits_of(shard, b"prod:b:news") == (DEFAULT.count, DEFAULT.age_ms, 999)
    assert limits_of(shard, b"prod:b:cache-news") == (DEFAULT.count, CACHE_AGE_MS, 999)


def test_a_stated_age_holds_even_if_it_equals_the_default():
    shard = shard_with_defaults()
    shard.do(RuleChange(b"prod:*", age_ms=DEFAULT.age_ms))
    shard.do(RuleChange(b"prod:*news", size=999))
    assert limits_of(shard, b"prod:a:news") == (2, DEFAULT.age_ms, 999)
    assert limits_of(shard, b"prod:b:cache-price")[1] == DEFAULT.age_ms


def test_a_change_of_rules_hides_nothing_that_an_app_keeps_longer_on_disk():
    shard = shard_with_defaults(ChannelRule("prod:*", storage="disk", omitted=LIMITS))
    shard.do(StoredShare(PLENTY))
    shard.publish(b"prod:a:news", b"old")
    shard.tick(HOUR_MS // 2)
    shard.do(RuleChange(b"other", messages=1))
    assert shard.machine.length(b"prod:a:news") == 1


def test_apps_with_equal_defaults_share_a_window():
    shard = shard_of(*(Tenant(str(it), (b"%d:" % it,), history=(it % 2, None, None)) for it in range(1000)))
    assert [limits_of(shard, b"%d:news" % it)[0] for it in range(1000)] == [0, 1] * 500
    assert len(shard.machine.store.windows) == 3
