"""The apps of a configuration: what each is by default, and which mistakes are told before the node starts."""

from __future__ import annotations

from typing import Any

import pytest

from riverbus.runtime.config.apps import BUILT_IN
from riverbus.runtime.config.channel_rules import rules_of, stated_of
from riverbus.runtime.config.config import Config, ConfigError, load
from riverbus.runtime.config.warnings import node_warnings
from riverbus.runtime.reload import merged

ONE = {"id": "1", "key": "one", "secret": "a secret of one long enough"}
TWO = {"id": "2", "key": "two", "secret": "a secret of two long enough"}


def configured(*apps: dict[str, Any], **sections: Any) -> Config:
    return load(flags={"app": list(apps), **sections}, environ={})


def test_an_app_s_channels_begin_with_its_id() -> None:
    first, second = configured(ONE, {**TWO, "prefix": "shop_", "old_secret": "before"}).apps
    assert (first.prefix, first.secrets, first.is_local) == (b"1:", (ONE["secret"],), False)
    assert (second.prefix, second.secrets) == (b"shop_", (TWO["secret"], "before"))


def test_an_app_s_streams_have_a_prefix_a_ttl_and_a_size() -> None:
    apps = configured(ONE, {**TWO, "stream_prefix": "ai:", "stream_ttl": "7d", "stream_bytes": "1KiB"}).apps
    found = [(app.stream_prefix, app.stream_ttl_s, app.stream_bytes_max) for app in apps]
    assert found == [(b"1:stream:", None, 64 * 2**20), (b"ai:", 7 * 86_400, 1024)]


@pytest.mark.parametrize(
    ("apps", "problem"),
    [
        ([ONE, {**TWO, "id": "1"}], "different ids and keys"),
        ([ONE, {**TWO, "key": "one"}], "different ids and keys"),
        ([ONE, {**TWO, "prefix": "1:news"}], "overlap"),
        ([{**ONE, "id": "a/b"}], "app.0.id"),
        ([{**ONE, "id": 'a"}'}], "app.0.id"),  # it is a label of metrics
        ([{**ONE, "id": "a\n"}], "app.0.id"),
        ([{**ONE, "key": "a\n"}], "app.0.key"),  # it is a header of webhooks
        ([{**ONE, "key": "a/b"}], "app.0.key"),
        ([{**ONE, "webhooks": [{"url": "https://a.example", "concurrency": True}]}], "must be a number, got true"),
        ([{**ONE, "secret": ""}], "app.0.secret"),
        ([{**ONE, "prefix": "__riverbus__:"}], "choose another prefix"),
        ([{**ONE, "stream_prefix": "__riverbus__:"}], "choose another stream_prefix"),
        ([ONE, {**TWO, "stream_prefix": "1:"}], "stream_prefix of '1' or '2'"),
        ([{**ONE, "stream_prefix": "ai:"}, {**TWO, "stream_prefix": "ai:x"}], "stream_prefix of '1' or '2'"),
        ([{**ONE, "stream_ttl": "500ms"}], "app.0.stream_ttl"),
        ([{**ONE, "stream_bytes": 0}], "app.0.stream_bytes"),
        ([{**ONE, "secrets": "x"}], "did you mean"),
    ],
)
def test_apps_that_would_be_taken_for_each_other_are_refused(apps: list[dict[str, Any]], problem: str) -> None:
    with pytest.raises(ConfigError, match=problem):
        configured(*apps)


@pytest.mark.parametrize(
    ("apps", "problem"),
    [
        ([{**ONE, "secret": "app-secret"}], "shorter than 16"),
        ([{**ONE, "old_secret": "short"}], "shorter than 16"),
        ([{**ONE, "prefix": ""}], "could subscribe to all Redis channels"),
        ([{**ONE, "stream_prefix": ""}], "could reach all streams"),
    ],
)
def test_what_is_good_enough_for_one_machine_is_refused_on_a_network(apps: list[dict[str, Any]], problem: str) -> None:
    configured(*apps)
    with pytest.raises(ConfigError, match=problem):
        configured(*apps, http={"listen": "0.0.0.0:6001"})


def test_a_connection_s_channels_and_a_member_s_size_have_settings_with_bounds() -> None:
    usual, large = configured(ONE, {**TWO, "channels_per_connection": 4096, "member_bytes": "16KiB"}).apps
    assert [(app.channels_max, app.member_bytes_max) for app in (usual, large)] == [(256, 2048), (4096, 16_384)]
    configured({**ONE, "members": 10_000})
    for wrong, problem in (
        ({"channels_per_connection": 4097}, "channels_per_connection"),
        ({"member_bytes": "17KiB"}, "member_bytes"),
        ({"member_bytes": "3KiB", "members": 10_000}, "members times member_bytes must be at most 20 MiB"),
    ):
        with pytest.raises(ConfigError, match=problem):
            configured({**ONE, **wrong})


def test_a_rate_of_zero_does_not_limit_client_events() -> None:
    (app,) = configured({**ONE, "client_events_per_second": 0}).apps
    assert app.client_events_per_second == 1_000_000


def test_an_app_has_limits() -> None:
    given = {"connections": 7, "connections_per_second": 6, "events_per_second": 5, "client_events_per_second": 4}
    (app,) = configured({**ONE, **given, "data": "100KiB"}).apps
    assert (app.web_clients_max, app.web_clients_per_second, app.events_per_second, app.client_events_per_second) == (
        7,
        6,
        5,
        4,
    )
    assert app.data_max == 102_400
    with pytest.raises(ConfigError, match=r"app\.0\.data"):
        configured({**ONE, "data": "101KiB"})


def test_open_history_lists_names_and_prefixes() -> None:
    patterns = ["private-news", "presence-room.*", "#server-to-user-*"]
    from_variables = load(environ=variables(**ONE, open_history=", ".join(patterns)))
    for config in (configured({**ONE, "open_history": patterns}), from_variables):
        app = config.app[0].app()
        assert all(map(app.has_open_history, ("private-news", "presence-room.7", "#server-to-user-ada")))
        assert not any(map(app.has_open_history, ("private-news.7", "presence-room", "1:private-news")))
    assert configured({**ONE, "open_history": ["*"]}).app[0].app().has_open_history("private-news")
    for app in (BUILT_IN, configured(ONE).app[0].app()):
        assert not app.has_open_history("private-news")


@pytest.mark.parametrize("pattern", ["", "private-*.log", "**", "1:private-*", "private-[ab]", "#server-to-user-"])
def test_open_history_refuses_a_pattern_that_matches_no_channel(pattern: str) -> None:
    with pytest.raises(ConfigError, match=r"app\.0\.open_history\.0: .* matches no channel"):
        configured({**ONE, "open_history": [pattern]})


def test_proxies_are_networks() -> None:
    http = load(flags={"http": {"proxies": "10.0.0.0/8, ::1"}}, environ={}).http
    assert [str(each) for each in http.proxies] == ["10.0.0.0/8", "::1/128"]
    with pytest.raises(ConfigError, match=r"http\.proxies"):
        load(flags={"http": {"proxies": ["balancer"]}}, environ={})


def test_the_event_of_a_cache_channel_is_kept_for_half_an_hour_unless_a_rule_says_otherwise() -> None:
    config = configured({**ONE, "prefix": "a*"}, channel=[{"match": "a*cache-short", "history": {"age": "1m"}}])
    short, cached = rules_of(config, 1).channels
    assert (short.match, short.age_ms) == ("a*cache-short", 60_000)
    assert (cached.match, cached.age_ms) == (r"a\**cache-*", 30 * 60_000)


def test_nodes_compare_their_apps_without_showing_the_secrets() -> None:
    def text(app: dict[str, Any]) -> str:
        return stated_of(configured(app), b"the cluster's")["[[app]] 1"]

    assert text(ONE) == text(dict(ONE))
    assert text(ONE) != text({**ONE, "secret": TWO["secret"]})
    assert text(ONE) != text({**ONE, "client_events": True})
    assert text(ONE).startswith('{"key":"one","client_events":false} '), "as 0.8 states an app without client events"
    assert ONE["secret"] not in text(ONE)


def variables(**keys: str) -> dict[str, str]:
    return {f"RIVERBUS_APP_{key.upper()}": value for key, value in keys.items()}


@pytest.mark.parametrize("id_", ["app-id", "My_app.2", 123456])
def test_an_id_is_a_word_or_a_number(id_) -> None:
    assert configured({**ONE, "id": id_}).app[0].id == str(id_)


@pytest.mark.parametrize("hooks", ["https://a.example/hook", '[{"url": "https://a.example/hook", "batch": 2}]'])
def test_an_app_comes_from_the_environment_alone(hooks) -> None:
    given = variables(**ONE, origins="https://a.example, https://b.example", native_clients="true", webhooks=hooks)
    (app,) = load(environ=given).apps
    assert (app.id, app.key, app.secret) == tuple(ONE.values())
    assert app.origins == ("https://a.example", "https://b.example")
    assert app.has_native_clients
    assert [hook.url for hook in app.webhooks] == ["https://a.example/hook"]


@pytest.mark.parametrize(
    ("given", "secrets"),
    [
        ({"secret": "new"}, ["new"]),
        ({"id": "1", "secret": "new"}, ["new"]),
        (TWO, ["old", TWO["secret"]]),
        ({"id": "", "key": "", "secret": ""}, ["old"]),
    ],
)
def test_the_environment_overrides_an_app_of_the_file_or_adds_one(tmp_path, given, secrets) -> None:
    (path := tmp_path / "riverbus.toml").write_text('[[app]]\nid = 1\nkey = "one"\nsecret = "old"')
    assert [app.secret for app in load(path, environ=variables(**given)).apps] == secrets


def test_a_mistake_in_the_environment_names_its_variable() -> None:
    with pytest.raises(ConfigError) as refused:
        load(environ=variables(id="1", key="a/b", secrt="hidden", webhooks="[{"))
    named = {problem.partition(":")[0] for problem in refused.value.problems}
    assert named == {f"RIVERBUS_APP_{key}" for key in ("KEY", "SECRET", "SECRT", "WEBHOOKS")}
    assert "hidden" not in str(refused.value)


def test_a_network_port_needs_no_app_but_a_reload_does_not_take_the_last_one() -> None:
    http = {"listen": "0.0.0.0:6001"}
    without = configured(http=http)
    assert any("[[app]]" in warning for warning in node_warnings(without, {}))
    with pytest.raises(ConfigError, match="without apps"):
        merged(configured(ONE, http=http), without, 1)
