"""An error says what a setting must be and what it got, unless that may be secret."""

from __future__ import annotations

from typing import Any

import pytest

from riverbus.cli.options import parse_redis
from riverbus.quoting import echoed
from riverbus.runtime.config.added_apps import BadSettings, changed
from riverbus.runtime.config.config import ConfigError, load

SECRET = "73197319"
URL = f"redis://:{SECRET}@db.example"
HIDDEN = "got text that may have a password in it"
APP = {"id": "7", "key": "key", "secret": "long enough for a secret"}
PROVIDER = {"issuer": "a", "audience": "b", "rights": {}}


@pytest.mark.parametrize(
    ("setting", "value", "ending"),
    [
        ("node.id", 0, "must be at least 1, got 0"),
        ("node.id", 2**32, "must be less than 4294967296, got 4294967296"),
        ("node.id", "one", "must be a whole number, got 'one'"),
        ("node.id", 1.5, "must be a whole number, got 1.5"),
        ("node.cluster", "0=a:1", "must be at least 1, got 0"),
        ("eviction.databases", "16", "must be less than 16, got 16"),
        ("node.data", 5, "must be a path, got int"),
        ("node.join", ["a:1"] * 65, "must have at most 64 items, got more"),
        ("node.secret", "", "must not be empty"),
        ("durable.keep", "0s", "must be more than 0ms, got 0ms"),
        ("durable.gap_marker", "x" * 300, "must have at most 256 characters, got 300"),
        ("http.shared", "maybe", "must be true or false, got 'maybe'"),
        ("http.proxies", "lan", "must be a network such as 10.0.0.0/24, got 'lan'"),
        ("limits.failover_wait", "1ms", "must be at least 800ms, got 1ms"),
        ("node.secret", int(SECRET), "must be a string, got int"),
        ("admin.token", [SECRET], "must be a string, got list"),
        ("resp.password", f"sha256:{SECRET}", "got 8 characters"),
        ("resp.password", f"scrypt:2:{SECRET}:{SECRET}", "got 6 and 6"),
        ("resp.listen", {"password": SECRET}, "must be HOST:PORT, got dict"),
        *((name, URL, HIDDEN) for name in ("resp.listen", "node.cluster", "node.id", "node.workers", "log.level")),
    ],
)
def test_a_wrong_setting(setting: str, value: object, ending: str) -> None:
    section, key = setting.split(".")
    with pytest.raises(ConfigError) as caught:
        load(flags={section: {key: value}}, environ={})
    assert str(caught.value).endswith(ending)
    assert SECRET not in str(caught.value)


@pytest.mark.parametrize(
    ("fields", "ending"),
    [
        ({"key": None}, "key: must be set"),
        ({"key": f"{SECRET}!"}, "got 9 characters that do not"),
        ({"grace": "2m"}, "grace: must be at most 1m, got '2m'"),
        ({"data": "1MiB"}, "data: must be at most 100KiB, got '1MiB'"),
        ({"stream_ttl": "5ms"}, "stream_ttl: must be at least 1s, got '5ms'"),
        ({"webhooks": [{"url": "https://a", "retry": "2d"}]}, "retry: must be at most 1d, got '2d'"),
        ({"tokens": PROVIDER | {"jwks": "/a", "max_lifetime": "1ms"}}, "must be at least 1s, got '1ms'"),
        ({"old_secret": int(SECRET)}, "old_secret: must be a string, got int"),
        ({"webhooks": f"hooks/{SECRET}"}, "url: must be a valid URL, relative URL without a base"),
        ({"webhooks": f"ftp://a/{SECRET}"}, "url: must have the scheme 'http' or 'https'"),
        ({"webhooks": [{"url": "https://a", "token": SECRET}]}, "webhooks.0.token: unknown key"),
        ({"tokens": PROVIDER | {"jwks": SECRET}}, "the absolute path of a file, got other text"),
    ],
)
def test_a_wrong_field_of_an_app(fields: dict[str, Any], ending: str) -> None:
    with pytest.raises(BadSettings) as caught:
        changed(APP, fields)
    assert str(caught.value).endswith(ending)
    assert SECRET not in str(caught.value)


@pytest.mark.parametrize("url", [f":{SECRET}@db", f"redis://:a/{SECRET}@db", f"redis://:a/x{SECRET}"])
def test_a_wrong_url_is_not_shown(url: str) -> None:
    with pytest.raises(ValueError, match="must") as caught:
        parse_redis(url)
    assert SECRET not in str(caught.value)


def test_an_echoed_value_is_short_and_escaped_and_has_no_login() -> None:
    assert echoed("a\n\x1b") == r"'a\n\x1b'"
    assert echoed("x" * 1000) == "'" + "x" * 79 + "..."
    assert echoed([1, None, [SECRET], {"password": SECRET}]) == "[1, nothing, list, dict]"
    for value in ([URL], f"redis://db?password={SECRET}", f"{SECRET * 20}@db"):
        assert SECRET not in echoed(value)
