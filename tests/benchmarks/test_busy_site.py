"""The site's load notices what is missing, and its search finds the highest rate."""

import pytest

from benchmarks.busy_site import highest_rate, keeps_up
from benchmarks.harness import PEERS, BenchmarkError, free_ports
from benchmarks.peers import riverbus_node
from benchmarks.site_load import BATCHED, Delays, app_config, run, visiting


@pytest.mark.parametrize(("limit", "stalled", "found"), [(200, 0, 195), (200, 125, 195), (70, 0, 64), (0, 0, 0)])
def test_the_search_outlasts_one_stall(limit, stalled, found):
    assert int(highest_rate(lambda views: views <= limit and views != stalled)) == found


def test_the_end_of_the_search_is_not_reported_as_a_servers_limit():
    with pytest.raises(BenchmarkError, match="kept up with"):
        highest_rate(lambda _: True)


@pytest.mark.parametrize("kind", ["view", "event", "webhook"])
def test_a_server_that_drops_work_does_not_keep_up(kind):
    whole = dict.fromkeys(["view", "event", "webhook"], Delays(100, 100, 100, 1, 1))
    assert keeps_up(whole)
    assert not keeps_up(whole | {kind: Delays(100, 90, 90, 1, 1)})


@pytest.mark.variation
@pytest.mark.needs(PEERS / "visitors")
def test_a_missing_webhook_is_named():
    port = free_ports(1)
    config = app_config(port, BATCHED).replace('"member_added", ', "")
    with riverbus_node(config) as node, visiting([node.pages], 200, port) as site:
        period = run(site, 30, 0, 1)
        missing = site.do("leave", 10)["missing"]
    assert all(period[kind].arrived for kind in ("view", "event", "client_event", "webhook"))
    assert list(missing) == ["member_added"]
    assert missing["member_added"] >= 200
