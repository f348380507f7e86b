"""URLs: what they mean, and what is said of those that mean nothing."""

from __future__ import annotations

import os
import ssl

import pytest

from riverbus.client.address import parse_url


def test_hosts_default_to_riverbus_port_and_loopback() -> None:
    assert parse_url("redis://").hosts == (("127.0.0.1", 6380),)
    assert parse_url("redis://a,b:7,[::1]:8/0").hosts == (("a", 6380), ("b", 7), ("::1", 8))
    assert parse_url("redis://u:p@a, b:7 ,c\n").hosts == (("a", 6380), ("b", 7), ("c", 6380))


def test_credentials_are_decoded_and_hidden() -> None:
    address = parse_url("redis://us%40er:p%3Aw@h:1?client_name=me&deadline=2.5")
    assert (address.user, address.password, address.client_name, address.deadline) == ("us@er", "p:w", "me", 2.5)
    assert "p:w" not in repr(address)
    assert parse_url("redis://:pw@h").user is None


def test_rediss_verifies_unless_told_otherwise() -> None:
    tls = parse_url("rediss://h").tls
    assert tls is not None
    assert tls.verify_mode == ssl.CERT_REQUIRED
    lax = parse_url("rediss://h?ssl_cert_reqs=none").tls
    assert lax is not None
    assert lax.verify_mode == ssl.CERT_NONE


@pytest.mark.parametrize(
    ("url", "words"),
    [
        ("http://h", "redis://"),
        ("h:6380", "redis://"),
        ("redis://h/3", "leave out /3"),
        ("redis://h:port", "host and port"),
        ("redis://h:99999", "host and port"),
        ("redis://[::1", "host and port"),
        ("redis://h?dedline=1", "did you mean 'deadline'"),
        ("redis://h?deadline=0", "above 0"),
        ("redis://h?deadline=soon", "deadline must be a number of seconds above 0, got 'soon'"),
        ("redis://h?deadline", "written as name=value"),
        ("redis://h?client_name=my%20app", "without spaces, got 'my app'"),
        (f"redis://h?client_name={'x' * 257}", "client_name must have at most 256 characters, got 257"),
        ("redis://h:6380,", "a host is missing"),
        ("redis://u:secret@,h", "a host is missing"),
        ("rediss://h?ssl_cert_reqs=maybe", "required"),
    ],
)
def test_a_bad_url_is_refused_with_the_reason(url: str, words: str) -> None:
    with pytest.raises(ValueError, match=words.replace("?", r"\?")):
        parse_url(url)


def test_a_url_that_the_environment_does_not_have_is_named() -> None:
    with pytest.raises(TypeError, match="a Riverbus URL must be a str, got NoneType"):
        parse_url(os.environ.get("RIVERBUS_URL_OF_NOBODY"))


@pytest.mark.parametrize(
    "url",
    [
        "redis://user:sec/ret@host:1",
        "redis://user:sec?ret=1@host:1",
        "redis://:secret",
        "redis://user:secret",
        "redis://:secret,",
        "redis://[secret",
    ],
)
def test_a_misplaced_password_is_never_shown(url: str) -> None:
    with pytest.raises(ValueError) as caught:
        parse_url(url)
    assert "sec" not in str(caught.value)
    assert "ret" not in str(caught.value)
