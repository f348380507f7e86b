"""Which variables are settings, and how a variable spells a list."""

import json
import re
import subprocess

import pytest

from riverbus.runtime.config.config import ConfigError, load, load_backup, unknown_variables
from tests.docs.guides import ROOT

APP = {"RIVERBUS_APP_ID": "1", "RIVERBUS_APP_KEY": "key", "RIVERBUS_APP_SECRET": "secret"}
UNKNOWN = """
    RIVERBUS_NOD_ID RIVERBUS_DATA RIVERBUS_NODE RIVERBUS_RESP_PORT RIVERBUS_PORT RIVERBUS_NAME RIVERBUS_ENV RIVERBUS_
    RIVERBUS_VERSION RIVERBUS_CHANNEL RIVERBUS_APP RIVERBUS_APP_ORIGIN RIVERBUS_SENTINEL_HOSTS RIVERBUS_URL_FILE
    RIVERBUS_EVICTION_DATABASE RIVERBUS__EVICTION__DATABASES RIVERBUS_EVICTION.DATABASES riverbus_eviction_databases
    RIVERBUS_BACKUP_PASSPHASE RIVERBUS_BAKUP_PASSPHRASE RIVERBUS_BACKUP_RETENTION"""
LISTS = {  # two items, and where the configuration has them
    "EVICTION_PATTERNS": (["[ab]:*", "{c}:*"], lambda config: config.eviction.patterns),
    "EVICTION_DATABASES": ([1, 2], lambda config: config.eviction.databases),
    "HTTP_PROXIES": (["10.0.0.0/8", "fd00::/8"], lambda config: config.http.proxies),
    "NODE_JOIN": (["[::1]:7380", "b:7380"], lambda config: config.node.join),
    "NODE_CLUSTER": (["1=a:1", "2=b:2"], lambda config: [f"{n}={at}" for n, at in config.node.cluster.items()]),
    "APP_ORIGINS": (["https://a.example", "https://b.example"], lambda config: config.app[0].origins),
    "APP_OPEN_HISTORY": (["private-a", "private-b*"], lambda config: config.app[0].open_history),
    "APP_WEBHOOKS": (["https://a.example/x", "https://b.example/y"], lambda c: [it.url for it in c.app[0].webhooks]),
}
OTHER_NOTATIONS = [
    *("{} {}", "{};{}", "{}|{}", "{}\n{}", "- {}\n- {}", "{}\uff0c{}", '"{},{}"', "'{}','{}'", "\u201c{},{}\u201d"),
    *("[x{}]", "[x{},{}]", "['{}', '{}']", '["{}", "{}",]', "'[\"{}\"]'", "({},{})", "{{{},{}}}", "{{{}}}", ",", '""'),
]


def with_list(name, text):
    return load(environ=APP | {f"RIVERBUS_{name}": text}, check=lambda _: [])


@pytest.mark.parametrize("read", [load, load_backup])
@pytest.mark.parametrize("name", UNKNOWN.split())
def test_an_unknown_variable_is_an_error_unless_it_is_empty(name, read):
    with pytest.raises(ConfigError) as raised:
        read(environ={name: "hidden", "RIVERBUS_NODE_ID": "1"})
    [problem] = raised.value.problems
    assert problem.startswith(f"{name}: unknown setting")
    assert "hidden" not in problem
    assert read(environ={name: ""}) == read(environ={})


@pytest.mark.parametrize("service", ["riverbus", "riverbus-edges", "riverbus-backup", "riverbus-app", "riverbus_1"])
def test_the_variables_of_kubernetes_and_docker_are_ignored(service):
    url = "tcp://10.0.0.1:6379"
    injected = {"SERVICE_HOST": "10.0.0.1", "SERVICE_PORT": "6379", "SERVICE_PORT_REDIS_TLS": "6379", "PORT": url}
    injected |= {f"PORT_6379_TCP{end}": url for end in ("", "_PROTO", "_PORT", "_ADDR", "_START", "_PORT_END")}
    injected |= {"NAME": f"/web/{service}", "ENV_RIVERBUS_NODE_ID": "7", "ENV_motd": "two\nlines"}
    environ = {f"{service.upper().replace('-', '_')}_{name}": value for name, value in injected.items()}
    assert load(environ=environ) == load(environ={})
    assert load_backup(environ=environ) == load_backup(environ={})


def test_the_variables_of_clients_are_ignored():
    names = ("URL", "USER", "PASSWORD", "HTTP_URL", "STREAMS_URL", "OUTBOX_DATABASE_URL_FILE", "ADMIN_LISTEN")
    assert load(environ={f"RIVERBUS_{name}": "a:1,b:1" for name in names}) == load(environ={})


def test_no_variable_that_users_are_told_to_set_is_unknown():
    places = ["README.md", "docs", "deploy", "examples", "src", ":!docs/develop", ":!*/configuration-formats.md"]
    text = subprocess.check_output(["git", "grep", "-h", "RIVERBUS_", "--", *places], cwd=ROOT, text=True)
    names = set(re.findall(r"\bRIVERBUS_\w*[A-Z]\b", text))
    assert "RIVERBUS_STREAMS_URL" in names
    illustrations = {"RIVERBUS_SECTION_KEY", "RIVERBUS_EVICTION_DATABASE"}
    assert unknown_variables(dict.fromkeys(names - illustrations, "tcp://10.0.0.1:1")) == []


@pytest.mark.parametrize("name", LISTS)
def test_a_list_is_json_or_has_commas(name):
    items, read = LISTS[name]
    texts = [str(item) for item in items]
    for text in (json.dumps(items), json.dumps(texts, indent=1), ",".join(texts), f" {', '.join(texts)},\n"):
        assert [str(item) for item in read(with_list(name, text))] == texts


@pytest.mark.parametrize("name", LISTS)
def test_another_notation_of_a_list_is_an_error(name):
    for notation in OTHER_NOTATIONS:
        with pytest.raises(ConfigError, match=f"RIVERBUS_{name}: must be a list with commas"):
            with_list(name, notation.format(*LISTS[name][0]))


def test_json_allows_any_character_in_an_item_but_no_item_of_another_type():
    assert with_list("EVICTION_PATTERNS", '["my cache;*", "a,b"]').eviction.patterns == ("my cache;*", "a,b")
    for name, text in (("HTTP_PROXIES", "[1]"), ("EVICTION_DATABASES", "[true]"), ("APP_ORIGINS", " ")):
        with pytest.raises(ConfigError, match=f"RIVERBUS_{name}"):
            with_list(name, text)
