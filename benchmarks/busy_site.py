"""How many page views does a whole site get through, how soon do its events arrive, and what do webhooks cost?

Beside three Sockudo servers on Redis, which store nothing. docs/benchmarks/README.md has the method.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from benchmarks.harness import BenchmarkError, Budget, Pairs, Row, Sample, Samples, free_ports
from benchmarks.load import Interactive
from benchmarks.peers import riverbus_node, riverbus_nodes
from benchmarks.site_load import BATCHED, SINGLE, SOCKUDO, VISITORS, Period, app_config, run, sockudo_servers, visiting

VIEWS = 100  # a second, where delays are compared
OVERLOAD_VIEWS = 250  # a second, where the search for one node's limit begins
STEP = 1.25
STEPS_MAX = 20
EVENT_P99_MS_MAX = 100
PROMPT_SHARE_MIN = 0.98  # a few events are for a visitor who has just left
VIEW_P50_MS_MAX = 250  # above this, newcomers queue
_FIRST_WARMUP_S = 4.0  # longer than servers hold back the webhooks of a departure
_QUICK_VIEWS = 20
_ARRIVED_SHARE_MIN = 0.8
_NO_HOOKS = "Riverbus without webhooks"
_EVENTS = "events sent by HTTP"

Figures = dict[str, float]


def measure(budget: Budget) -> list[Row]:
    pairs = Pairs(peers={SOCKUDO: Samples(), _NO_HOOKS: Samples()})
    pairs.peers[_EVENTS] = pairs.ours
    for _ in range(budget.pairs):
        pairs.add(pairs.peers[SOCKUDO], partial(_of_sockudo, budget), budget)
        pairs.add(pairs.ours, partial(_with_batches, budget), budget)
        pairs.add(pairs.peers[_NO_HOOKS], partial(_without_webhooks, budget), budget)
        pairs.add(pairs.ours, partial(_with_single_webhooks, budget), budget)
        pairs.add(pairs.ours, partial(_in_overload, budget), budget)
    return _rows(pairs)


def _rows(pairs: Pairs) -> list[Row]:
    row = partial(Row, "busy_site")
    delay = partial(row, unit="ms", is_more_better=False)
    hooks = partial(delay, peer_name=_NO_HOOKS, kind="reference")
    site = "A site with presence and webhooks on 3 nodes"
    at = f"A site at {VIEWS} page views/s on 3 nodes"
    median = "median delivery time of events"
    text = f"{site}: most page views at which 99 % of events arrive within {EVENT_P99_MS_MAX} ms"
    capacity = row(text, "views/s", SOCKUDO, "capacity", floor=0.7, aim=1.5)
    text = f"{at}, with unbatched webhooks: webhooks that arrive within a second"
    prompt = row(text, "%", key="prompt", judged="ours", floor=99, aim=100)
    prompt.details = {f"% at {2 * VIEWS} page views/s": pairs.ours.get("prompt at twice")}
    text = "Regression check: median delivery time of client events on an overloaded node"
    overload = delay(text, peer_name=_EVENTS, key="overload", kind="check", floor=1 / 3, aim=1)
    overload.details = {name: pairs.ours.get(name) for name in ("offered views/s", "served views/s")}
    batched = hooks(f"{at}, with batched webhooks: {median}", key="batched", floor=1 / 1.5, aim=1 / 1.1)
    unbatched = hooks(f"{at}, with unbatched webhooks: {median}", key="unbatched", floor=1 / 2.5, aim=1 / 1.3)
    return [
        pairs.fill(capacity),
        pairs.fill(delay(f"{at}: {median}", peer_name=SOCKUDO, key="p50")),
        pairs.fill(delay(f"{at}: 99th percentile of the delivery time of events", peer_name=SOCKUDO, key="p99")),
        pairs.fill(batched, "p50"),
        pairs.fill(unbatched, "single p50", "p50"),
        pairs.fill(prompt),
        pairs.fill(overload, "overloaded client events", "overloaded events"),
    ]


def _of_sockudo(budget: Budget) -> Figures:
    hook_port = free_ports(1)
    with sockudo_servers(hook_port) as ports, visiting(ports, budget.scaled(VISITORS), hook_port) as site:
        return _delays_and_capacity(site, budget)


def _with_batches(budget: Budget) -> Figures:
    with _site_at_riverbus(budget, BATCHED) as site:
        return _delays_and_capacity(site, budget)


def _without_webhooks(budget: Budget) -> Figures:
    sample = Sample()
    with _site_at_riverbus(budget, "") as site, sample.period():
        sample["p50"] = _first_period(site, budget)["event"].p50
    return sample


def _with_single_webhooks(budget: Budget) -> Figures:
    sample = Sample()
    with _site_at_riverbus(budget, SINGLE) as site:
        with sample.period():
            usual = _first_period(site, budget)
            sample |= {"single p50": usual["event"].p50, "prompt": 100 * usual["webhook"].prompt_share}
        sample["prompt at twice"] = 100 * _period(site, budget, 2 * VIEWS)["webhook"].prompt_share
    return sample


def _in_overload(budget: Budget) -> Figures:
    """Raises the load at one node by a quarter at a time, and measures the first at which newcomers queue."""
    with riverbus_node(app_config()) as node, visiting([node.pages], budget.scaled(VISITORS)) as site:
        for step in range(STEPS_MAX):
            views = OVERLOAD_VIEWS * STEP**step
            period = _period(site, budget, views)
            visits = period["view"]
            is_overloaded = visits.p50 > VIEW_P50_MS_MAX or visits.prompt_share < PROMPT_SHARE_MIN
            if is_overloaded or budget.is_quick:
                _check_arrivals(period)
                return {
                    "overloaded client events": period["client_event"].p50,
                    "overloaded events": period["event"].p50,
                    "offered views/s": views,
                    "served views/s": views * visits.arrived / visits.expected,
                }
    raise BenchmarkError(f"one node was not overloaded after {STEPS_MAX} steps")


def _delays_and_capacity(site: Interactive, budget: Budget) -> Figures:
    sample = Sample()
    with sample.period():
        usual = _first_period(site, budget)
        sample |= {"p50": usual["event"].p50, "p99": usual["event"].p99}

    def holds(views: float) -> bool:
        return keeps_up(usual if views == VIEWS else _period(site, budget, views))

    with sample.period():
        sample["capacity"] = VIEWS if budget.is_quick else highest_rate(holds)
    return sample


def keeps_up(period: Period) -> bool:
    is_complete = all(period[kind].prompt_share >= PROMPT_SHARE_MIN for kind in ("view", "event", "webhook"))
    return is_complete and period["event"].p99 < EVENT_P99_MS_MAX


def highest_rate(holds: Callable[[float], bool]) -> float:
    """Returns the highest step that holds. One stall can spoil a step, so only two failures in a row end the climb."""
    best, failures = 0.0, 0
    for step in range(STEPS_MAX):
        views = VIEWS * STEP**step
        if holds(views):
            best, failures = views, 0
        else:
            failures += 1
        if failures == 2:
            break
    else:
        raise BenchmarkError(f"the search needs two rates that fail, but the server kept up with {best:.0f} views/s")
    lower = (VIEWS / STEP**step for step in range(1, STEPS_MAX // 2))
    return best or next(filter(holds, lower), 0.0)


@contextmanager
def _site_at_riverbus(budget: Budget, webhook_setting: str) -> Iterator[Interactive]:
    hook_port = free_ports(1) if webhook_setting else 0
    with (
        riverbus_nodes(app_config(hook_port, webhook_setting)) as nodes,
        visiting([node.pages for node in nodes], budget.scaled(VISITORS), hook_port) as site,
    ):
        yield site


def _first_period(site: Interactive, budget: Budget) -> Period:
    period = _period(site, budget, VIEWS, 0 if budget.is_quick else _FIRST_WARMUP_S)
    _check_arrivals(period)
    return period


def _period(site: Interactive, budget: Budget, views: float, warmup_s: float = 0) -> Period:
    rate = _QUICK_VIEWS if budget.is_quick else views
    return run(site, rate, warmup_s or 2 * budget.warmup_seconds, 2 * budget.seconds)


def _check_arrivals(period: Period) -> None:
    """Refuses a period whose medians would flatter, since they lack much that came too late."""
    for kind in ("event", "client_event"):
        delays = period[kind]
        if delays.arrived < _ARRIVED_SHARE_MIN * delays.expected:
            raise BenchmarkError(f"only {delays.arrived} of {delays.expected} deliveries of the kind {kind} have come")
