"""The randomized configuration of a run: sizes, rates, retention limits, network conditions and possible faults.

The seed determines the configuration before the run starts, and enables only a subset of the features and faults. This
technique is called swarm testing (Groce et al., 2012). If every run had all faults at once, some faults would mask the
combinations that a run with fewer faults exposes.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, fields, replace
from random import Random

from msgspec import UNSET, UnsetType

from riverbus import limits
from riverbus.core.model.eviction import NO_EVICTION, POLICIES, Policy
from riverbus.core.model.rules import APART, DISK, MEMORY, QUORUM, SHARED, UNLIMITED, ChannelRule, Rules

FAULT_KINDS = (
    "crash",
    "crash_all",
    "pause",
    "isolate",
    "one_way",
    "halves",
    "ring",
    "bad_weather",
    "clog",
    "trickle",
    "reset",
    "stuck_disk",
    "slow_disk",
    "full_disk",
    "failing_sync",
    "clock_jump",
    "bit_rot",
    "wipe",
)
ORDERLY_KINDS = ("stop",)  # drawn last, so that a seed's other draws stay what they were
BACKUP = "backup"  # drawn after all the rest
DRAIN_KINDS = ("leave",)  # half of what `stop` does: for worlds in which nothing else may happen; never drawn
# They cost a node for the rest of the run, so they are rare: else few runs would keep all nodes.
LASTING = ("bit_rot", "wipe", "rotten_tree")
HISTORY_KINDS = ("failing_trees", "rotten_tree")
FEED_KINDS = ("crash_gateway", "pause_gateway", "cut_feed", "cut_off_gateway", "slow_feed", "reset_feed")
HOME_KINDS = ("kill_home", "pause_home", "isolate_home", "strand_home", "drain_home")


SHORT_MEMORY_BYTES = 150_000  # of a shard
CACHE_DATABASE, CACHE_PREFIX = 8, b"page:"  # only these keys may be evicted


@dataclass(frozen=True, slots=True)
class Window:
    """How much history channels keep. `is_memory_short`: the shard has too little memory for that."""

    count: int | None = None
    age_ms: int | None = None
    is_memory_short: bool = False

    def rules(self, durability: str = QUORUM, is_apart: bool = False, storage: str | UnsetType = UNSET) -> Rules:
        rule = ChannelRule(
            durability=durability,
            streams=APART if is_apart else SHARED,
            storage=storage,
            count=self.count or 10**6,
            age_ms=UNLIMITED if self.age_ms is None else self.age_ms,
            bytes=limits.GIB,
            window_ms=limits.PUBLISH_WINDOW_MS_MAX,  # clocks jump by minutes
        )
        return Rules(default=rule, shard_bytes_max=SHORT_MEMORY_BYTES if self.is_memory_short else limits.GIB)

    @property
    def is_unlimited(self) -> bool:
        return self == Window()


@dataclass(frozen=True, slots=True)
class Weather:
    """The network while no fault makes it worse."""

    delay_s: tuple[float, float] = (0.0002, 0.002)
    loss: float = 0.0
    duplication: float = 0.0
    reorder: float = 0.0
    bytes_per_s: float = math.inf  # the speed of each way between two nodes: the excess queues

    @property
    def is_rain(self) -> bool:
        return bool(self.loss or self.duplication or self.reorder)


@dataclass(frozen=True, slots=True)
class Swarm:
    nodes: int
    shards: int
    turn_s: float  # inputs of one turn arrive within it: what makes batches
    publishes_per_s: float  # the rate of all publishers together
    publishers: int
    in_flight: int
    burst: int
    payload_bytes: int
    channels: int
    streams: int  # written by XADD
    window: Window
    snapshot_log_bytes: int
    snapshot_log_s: float
    weather: Weather
    drift: float  # the drift of ticks and wall clocks, as a share
    retries: bool
    has_non_durable_subscribers: bool
    fault_pace_s: float
    fault_kinds: tuple[str, ...]
    heals_all_at_once: bool  # or a majority first
    has_keys: bool  # where publishers retry: each under a key of its own
    members: int  # the members of a consumer group on the first stream
    claim_ms: int  # for so long a member's entries are its own
    has_numbers: bool = True  # some publishers number their messages in place of keys, as the Python client does
    strays: int = 0  # nodes, a minority, whose configuration says that a channel keeps one message
    durable_subscribers: int = 0  # Redis clients with a durable name
    has_twin: bool = False  # another client has the name of the last one
    is_apart: bool = False  # streams have logs of their own; in an upgrade, only those made after it
    has_operator: bool = False  # an operator changes the cluster's members
    has_upgrade: bool = False  # its nodes begin with the previous release
    browsers: int = 0  # web clients in a presence channel, and as many that listen to events
    transactors: int = 0  # clients of transactions and scripts
    producers: int = 0  # clients of hashes, sets, sorted sets and lists, each with three blocked consumers
    behind_ms: int = 0  # all wall clocks are so much behind the world's
    is_memory: bool = False  # channels are of durability memory; only where it is asked for
    stored_bytes: int = 0  # limits.stored; 0: nothing is kept on disk
    storage: str | UnsetType = UNSET  # that of the default rule
    cache_sizes: tuple[int, ...] = (0, 30_000, 300_000, limits.CACHE_BYTES_DEFAULT)  # each start draws one
    flush_s: float = math.inf  # each start draws a time between snapshots up to this
    has_history_client: bool = False
    wait_s: float = limits.FAILOVER_WAIT_S  # limits.failover_wait
    has_administrator: bool = False  # a client that changes users
    has_added_apps: bool = False  # operators add, change and remove apps
    has_greedy_app: bool = False  # one app fills the memory and the disk, beside a quiet one
    has_withdrawals: bool = False  # a backend removes users from channels, and bans them
    has_revoked_users: bool = False  # an administrator creates Redis users, and takes their access away
    gateways: int = 0
    workers: int = 0  # so many of the gateways belong to one node, and end with their link
    gateway_fault_kinds: tuple[str, ...] = ()
    gateway_fault_pace_s: float = 3.0
    has_tight_feeds: bool = False  # the bounds of feeds are so small that this world's traffic reaches them
    has_small_steps: bool = False  # nearly every transaction is applied in steps. Each takes a turn, so turns are short
    has_small_presence: bool = False  # a web client fills the presence table, and the others also sign in
    has_small_drafts: bool = False  # a few scripts fill a draft, and an endless one is soon aborted
    dropped_drafts: float = 0.0  # the share of drafts that a leader drops, so that it executes their effects
    delayed_scripts: float = 0.0  # the share of scripts that wait before each command
    has_slow_scripts: bool = False  # some scripts outlast a draft, and even a reservation
    stream_readers: int = 0  # of streams over HTTP, which then have their writers too
    crowd: int = 0  # each gateway has one more subscriber, which counts so many times
    lease_share: float = 0.0  # the chance that a node starts with node.lease_reads
    eviction: Policy = NO_EVICTION  # for the keys of cache_workload.py
    slow_flush_s: float = 0.0  # the flushes of all disks take up to so long (slow_world.py); 0: they are fast
    slow_link_s: float = 0.0  # likewise for one way between any two nodes
    is_steady: bool = False  # the delays of the log's syncs and between nodes do not vary; only where it is asked for


def draw(random: Random, may_have_disk: bool = True) -> Swarm:
    nodes = random.choices((1, 2, 3, 4, 5, 6, 7), (4, 3, 50, 8, 25, 4, 6))[0]
    window = random.choices(
        (
            Window(),
            Window(count=random.choice((1, 3, 10, 40))),
            Window(age_ms=random.randint(500, 8_000)),
            Window(is_memory_short=True),
        ),
        (55, 30, 10, 5),
    )[0]
    fair = Weather()
    weather = random.choices(
        (
            fair,
            Weather(delay_s=(0.001, random.uniform(0.002, 0.08))),
            Weather(
                delay_s=(0.0002, random.uniform(0.002, 0.03)),
                loss=random.uniform(0.0, 0.3),
                duplication=random.uniform(0.0, 0.5),
                reorder=random.uniform(0.0, 0.5),
            ),
        ),
        (60, 20, 20),
    )[0]
    kinds = _some_of(FAULT_KINDS, random) or ("crash",)
    payload_bytes = random.choice((16, 16, 100, 2000))
    swarm = Swarm(
        nodes=nodes,
        shards=random.choice((1, 1, 1, 1, 1, 1, 2, 3)),  # mostly the default
        turn_s=random.choice((0.0003, 0.001, 0.004)),
        publishes_per_s=random.uniform(20.0, 80.0),
        publishers=random.randint(1, 3),
        in_flight=random.choice((1, 8, 64)),
        burst=random.choice((3, 3, 20)),
        payload_bytes=payload_bytes,
        channels=random.randint(1, 4),
        streams=random.choice((0, 0, 1)),
        window=window,
        snapshot_log_bytes=(payload_bytes + 100) * random.choice((40, 400, 10**7)),
        snapshot_log_s=random.choice((4.0, 20.0, 600.0)),
        weather=weather,
        drift=random.choice((0.0, 0.0, 0.02, 0.1)),
        retries=random.random() < 0.3,
        has_non_durable_subscribers=random.random() < 0.5,
        fault_pace_s=random.uniform(0.5, 4.0),
        fault_kinds=kinds,
        heals_all_at_once=random.random() < 0.5,
        has_keys=random.random() < 0.5,
        members=0 if window.is_memory_short else random.choices((0, 1, 2, 3), (60, 5, 20, 15))[0],
        claim_ms=random.choice((100, 1000, 4000)),
        strays=random.randint(0, (nodes - 1) // 2),
    )
    swarm = _with_features(swarm, random)
    return _with_disk(swarm, random) if may_have_disk and random.random() >= 0.4 else swarm


def _some_of(kinds: tuple[str, ...], random: Random) -> tuple[str, ...]:
    return tuple(kind for kind in kinds if random.random() < (0.15 if kind in LASTING else 0.45))


def _with_features(swarm: Swarm, random: Random) -> Swarm:
    """Draws which optional clients, operators and orderly faults a world has.

    A new draw goes last, so that a seed's other draws stay what they were.
    """
    window, kinds = swarm.window, swarm.fault_kinds + _some_of(ORDERLY_KINDS, random)
    return replace(
        swarm,
        durable_subscribers=random.choice((0, 1, 2)),
        has_operator=random.random() < 0.3,
        has_upgrade=random.random() < 0.2,
        browsers=random.choice((0, 0, 3, 6)),
        fault_kinds=(*kinds, BACKUP) if random.random() < 0.2 else kinds,
        has_twin=random.random() < 0.3,
        transactors=2 if window.is_memory_short else random.choices((0, 1), (80, 20))[0],
        producers=random.choices((0, 2), (75, 25))[0],
        is_apart=random.random() < 0.3,
    )


def _with_disk(swarm: Swarm, random: Random) -> Swarm:
    """Draws the settings and the faults of history on disk.

    Where `limits.stored` is small, only the history client has a rule for the disk: the others must lose nothing.
    """
    is_short = random.random() < 0.2
    return replace(
        swarm,
        fault_kinds=swarm.fault_kinds + _some_of(HISTORY_KINDS, random),
        stored_bytes=30_000 if is_short else limits.GIB,
        storage=MEMORY if is_short else DISK if random.random() < 0.6 else UNSET,
        flush_s=random.choice((4.0, 15.0, 30.0)),
        has_history_client=random.random() < 0.7 or is_short,
    )


def with_gateways(swarm: Swarm, random: Random, least: int, most: int) -> Swarm:
    """Draws between `least` and `most` gateways, and their faults.

    If `least` is 0, only one seed in four has any: they make a run some 70% longer.
    """
    is_without = random.random() < 0.75
    if not most or (is_without and not least):
        return swarm
    count = random.randint(max(1, least), most)
    return replace(
        swarm,
        gateways=count,
        workers=sum(random.random() < 0.2 for _ in range(count)),
        gateway_fault_kinds=_some_of(FEED_KINDS + HOME_KINDS, random) or ("kill_home",),
        gateway_fault_pace_s=random.uniform(1.5, 6.0),
        has_tight_feeds=random.random() < 0.5,
    )


def with_http_streams(swarm: Swarm, random: Random, is_wanted: bool | None) -> Swarm:
    """Gives the swarm clients of streams over HTTP, if they are wanted. With None, one seed in four has them."""
    is_drawn, readers = random.random() < 0.25, random.choice((3, 6, 9))
    return replace(swarm, stream_readers=readers) if (is_drawn if is_wanted is None else is_wanted) else swarm


def with_small_presence(swarm: Swarm, random: Random, is_wanted: bool | None) -> Swarm:
    """Gives the swarm a small presence table, if that is wanted.

    With None, one in three of the seeds with web clients has it. True gives web clients to every seed.
    """
    if is_wanted is None:
        is_wanted = swarm.browsers > 0 and random.random() < 1 / 3
    return replace(swarm, has_small_presence=True, browsers=swarm.browsers or 3) if is_wanted else swarm


def with_scripts(swarm: Swarm, random: Random, has_faults: bool) -> Swarm:
    """Draws how scripts run. A slow one holds up other clients, so it counts as a fault."""
    return replace(
        swarm,
        has_small_drafts=random.random() < 0.4,
        dropped_drafts=random.choice((0.0, 0.1, 0.5)),
        delayed_scripts=random.choice((0.05, 0.3)) if has_faults else 0.0,
        has_slow_scripts=random.random() < 0.5 and has_faults,
    )


def with_cache(swarm: Swarm, random: Random) -> Swarm:
    """Draws an eviction policy for a world whose memory is short."""
    return replace(swarm, eviction=random.choice(POLICIES)) if swarm.window.is_memory_short else swarm


def with_greedy_app(swarm: Swarm, random: Random) -> Swarm:
    """Gives a greedy app to half of the worlds whose one shard is short of memory, unless operators remove apps."""
    is_possible = swarm.window.is_memory_short and swarm.shards == 1 and not swarm.has_added_apps
    return replace(swarm, has_greedy_app=is_possible and random.random() < 0.5)


def with_slowness(swarm: Swarm, random: Random, is_wanted: bool | None) -> Swarm:
    """Makes all disks or all links slow, or both. With None, a few seeds get that.

    Nothing else in such a world changes a leader before the faults begin.
    """
    is_drawn = random.random() < 1 / 16
    if not (is_drawn if is_wanted is None else is_wanted):
        return swarm
    flush_s = random.choice((0.1, 0.2, 0.5, 1.0, 3.0))
    link_s = random.choice((0.1, 0.2, 0.4))
    flush_s, link_s = random.choice(((flush_s, 0.0), (flush_s, 0.0), (0.0, link_s), (flush_s, link_s)))
    steady = replace(swarm, has_operator=False, has_upgrade=False, weather=Weather())
    return replace(steady, slow_flush_s=flush_s, slow_link_s=link_s)


def for_restored(swarm: Swarm, size: int, behind_ms: int) -> dict[str, object]:
    """The changes by which another world becomes one for a cluster that begins with a backup of this swarm's.

    It has one node at first, and nothing is lost for good. Its machines' clocks are `behind_ms`, and agree.
    """
    kinds = tuple(kind for kind in swarm.fault_kinds if kind not in (*LASTING, "clock_jump", BACKUP)) or ("crash",)
    changes = {"nodes": 1, "has_operator": size > 1, "fault_kinds": kinds, "drift": 0.0, "strays": 0}
    changes["behind_ms"] = behind_ms
    left_out = {"has_upgrade": False, "members": 0, "browsers": 0, "crowd": 0, "slow_flush_s": 0, "slow_link_s": 0}
    changes["has_greedy_app"] = False
    return {**{each.name: getattr(swarm, each.name) for each in fields(swarm)}, **changes, **left_out}
