"""Which pages an app lets in."""

from __future__ import annotations

from ipaddress import ip_network

import pytest
from msgspec.structs import replace

from riverbus.messages.pusher import App
from riverbus.runtime.config.apps import BUILT_IN
from riverbus.runtime.config.units import Address
from riverbus.runtime.pusher.origins import address_of, refusal

SHOP = App(id="1", key="k", secret="s", prefix=b"1:", origins=("https://*.shop.example", "http://localhost:*"))


@pytest.mark.parametrize(
    ("app", "host", "origin", "is_let_in"),
    [
        (SHOP, b"node", b"https://www.shop.example", True),
        (SHOP, b"node", b"HTTPS://WWW.SHOP.EXAMPLE", True),
        (SHOP, b"node", b"http://localhost:3000", True),
        (SHOP, b"node", b"https://shop.example.evil", False),
        (SHOP, b"node", b"http://www.shop.example", False),
        (SHOP, b"node", None, False),
        (BUILT_IN, b"127.0.0.1:6001", None, True),
        (BUILT_IN, b"localhost:6001", b"http://localhost:8000", True),
        (BUILT_IN, b"[::1]:6001", b"http://[::1]", True),
        (BUILT_IN, b"localhost:6001", b"https://evil.example", False),
        (BUILT_IN, b"localhost:6001", b"null", False),
        (BUILT_IN, b"localhost:6001", b"", False),
        (BUILT_IN, b"evil.example:6001", None, False),
        (BUILT_IN, b"", None, False),
        (BUILT_IN, b"[", b"http://[", False),
        (BUILT_IN, b"\xff", b"\xff", False),
    ],
)
def test_a_page_is_let_in_by_its_origin(app: App, host: bytes, origin: bytes | None, is_let_in: bool) -> None:
    headers = {b"host": host} if origin is None else {b"host": host, b"origin": origin}
    assert (refusal(app, headers) is None) == is_let_in


def test_an_event_stream_from_the_page_s_own_origin_has_no_origin() -> None:
    """A browser says that it is one instead: https://fetch.spec.whatwg.org/#origin-header"""
    assert refusal(SHOP, {b"host": b"shop.example", b"sec-fetch-site": b"same-origin"}) is None
    assert refusal(SHOP, {b"host": b"shop.example", b"sec-fetch-site": b"cross-site"}) is not None


@pytest.mark.parametrize(
    ("peer", "forwarded", "client"),
    [
        ("10.0.0.1", b"1.2.3.4", "1.2.3.4"),
        ("10.0.0.1", b"1.2.3.4, 5.6.7.8 , 10.9.9.9", "5.6.7.8"),
        ("::ffff:10.0.0.1", b"2001:db8::1", "2001:db8::1"),
        ("9.9.9.9", b"1.2.3.4", "9.9.9.9"),
        ("10.0.0.1", b"1.2.3.4:4711, [::ffff:10.0.0.2]:80", "1.2.3.4"),
        ("10.0.0.1", b"[2001:db8::1]:4711", "2001:db8::1"),
        ("10.0.0.1", b"[2001:db8::1]", "2001:db8::1"),
        ("10.0.0.1", b"1.2.3.4, unknown", "10.0.0.1"),
        ("10.0.0.1", b"1.2.3.4, [", "10.0.0.1"),
        ("10.0.0.1", b"", "10.0.0.1"),
        ("10.0.0.1", None, "10.0.0.1"),
        ("?", b"1.2.3.4", "?"),
    ],
)
def test_only_proxies_are_believed_from_where_a_page_comes(peer: str, forwarded: bytes | None, client: str) -> None:
    headers = {} if forwarded is None else {b"x-forwarded-for": forwarded}
    found = address_of(Address(peer, 1), headers, [ip_network("10.0.0.0/8")])
    assert found.host == client
    assert address_of(Address(peer, 1), headers, ()) == Address(peer, 1)


@pytest.mark.parametrize(
    ("headers", "is_native"),
    [
        ({}, True),
        ({b"origin": b"https://bus.example:443"}, True),
        ({b"origin": b"wss://bus.example"}, True),
        ({b"origin": b"https://bus.example:8443"}, False),
        ({b"origin": b"https://evil.example"}, False),
        ({b"origin": b"null"}, False),
        ({b"sec-fetch-site": b"cross-site"}, False),
    ],
)
def test_a_setting_admits_native_clients_but_no_other_origin(headers, is_native) -> None:
    headers = {b"host": b"bus.example", **headers}
    assert ("native_clients" in refusal(SHOP, headers).message) == is_native
    assert (refusal(replace(SHOP, has_native_clients=True), headers) is None) == is_native


def test_an_origin_may_be_an_ipv6_address() -> None:
    assert refusal(replace(SHOP, origins=("http://[::1]:3000",)), {b"origin": b"http://[::1]:3000"}) is None
