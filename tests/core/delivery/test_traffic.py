"""The busiest channels are found among any number of others, in a table that stays small."""

from __future__ import annotations

from riverbus.core.delivery.traffic import CHANNELS_MAX, PERIOD_S, ChannelTraffic, Traffic


def test_the_busiest_channels_are_found_among_many() -> None:
    traffic = Traffic()
    traffic.poll(100.0)
    for number in range(20 * CHANNELS_MAX):
        traffic.tally.add(b"%d" % number, 1, 100)
        if not number % 100:
            traffic.tally.add(b"busy", 10, 100)
        if not number % 200:
            traffic.tally.add(b"large", 1, 10_000)
    whole, found = traffic.busiest(100.0 + PERIOD_S, 2)
    assert [name for name, _ in found] == [b"large", b"busy"]
    expected = 20 * CHANNELS_MAX * (1 + 10 / 100 + 1 / 200) / PERIOD_S
    assert abs(whole.messages - expected) < 2
    assert found[1][1].messages > 0.9 * 20 * CHANNELS_MAX / 10 / PERIOD_S


def test_rates_are_those_of_the_last_whole_period() -> None:
    traffic = Traffic()
    traffic.poll(10.0)
    traffic.tally.add(b"a", 50, 500)
    traffic.poll(10.0 + PERIOD_S / 2)
    traffic.poll(10.0 + PERIOD_S)
    traffic.tally.add(b"b", 1, 1)
    per_second = ChannelTraffic(50 / PERIOD_S, 500 / PERIOD_S)
    assert traffic.busiest(11.0 + PERIOD_S, 9) == (per_second, [(b"a", per_second)])
    traffic.poll(10.0 + 2 * PERIOD_S)
    assert [name for name, _ in traffic.busiest(11.0 + 2 * PERIOD_S, 9)[1]] == [b"b"]
