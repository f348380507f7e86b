"""Which settings are in doubt, and which are not. tests/faults/test_slips.py has the effects at real nodes."""

import pytest

from riverbus.runtime.config import lint
from riverbus.runtime.config.config import load, load_backup
from riverbus.runtime.config.suspect_settings import Action
from riverbus.runtime.config.warnings import node_warnings

IN_USE = {"RIVERBUS_EVICTION_POLICY": "allkeys-lru", "RIVERBUS_BACKUP_TO": "s3://bucket/bus"}


def variables(**settings):
    return IN_USE | {f"RIVERBUS_BACKUP_{key.upper()}": value for key, value in settings.items()}


@pytest.mark.parametrize("name", ["RIVERBUS_EVICTION_DATABASES", "RIVERBUS_EVICTION_PATTERNS"])
@pytest.mark.parametrize("text", ["", " ", "[]"])
def test_an_empty_variable_does_not_open_all_keys_to_eviction(name, text):
    [doubt] = load(environ=IN_USE | {name: text}).doubts
    assert (doubt.name, doubt.suspends) == (name, (Action.EVICTION,))
    assert load(environ=IN_USE | {name: text} | {"RIVERBUS_EVICTION_PATTERNS": "*"}).doubts == ()
    assert load(environ={name: text}).doubts == ()


@pytest.mark.parametrize(
    ("slip", "cause", "insisting"),
    [
        ({"to": "bucket/bus", "region": "auto"}, "is the folder", {"to": "s3://bucket/bus"}),
        ({"to": "/backups", "region": "auto"}, "is the folder", {"to": "file:///backups"}),
        ({"to": "ann@host:/backups"}, "taken as the folder", {"to": "./ann@host:/backups"}),
        ({"to": "r2:bucket/bus"}, "taken as the folder", {"to": "/mnt/r2:bucket"}),
        ({"to": "bucket.s3.amazonaws.com/bus"}, "taken as the folder", {"to": "/backups/example.com"}),
        ({"to": "${BUCKET}/bus"}, "taken as the folder", {"to": "backups"}),
        ({"to": "~/backups"}, "taken as the folder", {"to": "file:///home/ann/backups"}),
        ({"to": "", "region": "auto"}, "is not set", {"region": ""}),
        ({"keep": "3m"}, "m means minutes", {"keep": "3min"}),
        ({"keep": "12m", "every": "1m"}, "m means minutes", {"keep": "12 minutes"}),
        ({"keep": "14h"}, "less than backup.every", {"keep": "14 hours"}),
        ({"room": "500"}, "only 500 bytes", {"room": "500 bytes"}),
        ({"passphrase": "k7"}, "fewer than 8", {"passphrase": "", "passphrase_file": "/run/k7"}),
        ({"passphrase": "'open sesame'"}, "has quotes", {"passphrase": "open sesame"}),
        ({"passphrase": "${BACKUP_PASSPHRASE}"}, "placeholder", {"passphrase": "$open{sesame}"}),
        ({"passphrase": "$BACKUP_PASSPHRASE"}, "placeholder", {"passphrase": "$Open-sesame"}),
        ({"passphrase": __file__}, "path of a file", {"passphrase": "/" + "x" * 5000}),
        ({"passphrase_file": ""}, "set but empty", {"passphrase": "open sesame"}),
        ({"passphrase": ""}, "set but empty", {"plaintext": "true"}),
        ({"passphrase": ""}, "set but empty", {"to": "/backups"}),
    ],
)
def test_nodes_and_commands_doubt_a_slip_until_the_operator_insists(slip, cause, insisting):
    [doubt] = load(environ=variables(**slip)).doubts
    assert cause in doubt.cause
    assert load_backup(environ=variables(**slip)).doubts == (doubt,)
    assert load(environ=variables(**slip | insisting)).doubts == ()


@pytest.mark.parametrize("placeholder", ["${PASSPHRASE}", "$PASSPHRASE", "{{ passphrase }}"])
def test_a_placeholder_as_a_files_passphrase_is_in_doubt_unless_the_variable_overrides_it(tmp_path, placeholder):
    file = tmp_path / "riverbus.toml"
    file.write_text(f'[backup]\npassphrase = "{placeholder}"\n')
    [doubt] = load(file, environ=IN_USE).doubts
    assert (doubt.name, doubt.suspends) == ("backup.passphrase", (Action.EXPIRY,))
    assert load(file, environ=variables(passphrase="open sesame")).doubts == ()


@pytest.mark.parametrize("is_mounted", [False, True])
def test_a_containers_folder_must_be_on_a_volume(monkeypatch, is_mounted):
    monkeypatch.setattr(lint, "is_on_volume", lambda _: is_mounted)
    doubts = load_backup(environ=variables(to="/backups") | {"RIVERBUS_NODE_CONTAINER": "true"}).doubts
    assert ("on no volume" in str(doubts)) != is_mounted


def test_a_commands_flags_are_judged_instead_of_the_settings():
    environ = variables(to="", region="auto", keep="3m")
    assert load_backup(environ=environ, to="./here", keep="6h").doubts == ()
    assert [each.name for each in load_backup(environ=environ, to="a/b", keep="6m").doubts] == ["backup.to", "--keep"]


@pytest.mark.parametrize(
    ("name", "value", "words"),
    [
        ("EVICTION_PATTERNS", "cache:", "one glob for whole keys"),
        ("EVICTION_PATTERNS", "^cache:.*", "one glob for whole keys"),
        ("EVICTION_PATTERNS", "!jobs:*", "one glob for whole keys"),
        ("EVICTION_PATTERNS", "${PATTERNS}", "one glob for whole keys"),
        ("EVICTION_PATTERNS", '["cache:*,view:*"]', "one glob for whole keys"),
        ("BACKUP_TO", "s3://shop/a,s3://shop/b", "one destination"),
        ("BACKUP_TO", "s3://shop/a # nightly", "one destination"),
    ],
)
def test_an_odd_value_that_works_as_documented_gets_a_warning(name, value, words):
    environ = IN_USE | {f"RIVERBUS_{name}": value}
    [warning] = node_warnings(load(environ=environ), environ)
    assert words in warning


@pytest.mark.parametrize(
    ("storage", "age", "advice"),
    [("disk", "3m", ["90d"]), ("disk", "30m", []), ("disk", "3d", []), ("memory", "3m", [])],
)
def test_a_few_minutes_of_history_on_disk_get_a_warning(storage, age, advice):
    rule = {"match": "*", "storage": storage, "history": {"age": age}}
    warnings = node_warnings(load(flags={"channel": [rule]}, environ={}), {})
    assert [warning.split()[-1] for warning in warnings] == advice
