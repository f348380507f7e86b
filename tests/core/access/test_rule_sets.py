"""Rule sets that were written for Redis, Sentinel or Valkey work by ACL SETUSER, [[user]] and an ACL file."""

import pytest

from riverbus.runtime.config.config import ConfigError, load
from riverbus.runtime.security.accounts import user_of
from tests.core.fakes import ask, error_text

RULE_SETS = {
    "one database": "~* +@all -select +select|0",
    "replica": "+psync +replconf +ping",
    "sentinel": "&* +multi +exec +slaveof +failover +role +config|rewrite +client|kill +script|kill",
    "operator": "+@all -sentinel +sentinel|monitor +sentinel|set +SENTINEL|is-master-down-by-addr +sentinel|primaries",
    "exporter": "+@connection +memory -readonly +config|get +xinfo +pfcount -asking +commandlog|len +cluster|slots",
    "modules": "~* +@read +@json +@search -FT.DROPINDEX +json.get +hexpire +vadd +debug|sleep -stralgo",
    "valkey": "sanitize-payload alldbs +client|capa (alldbs ~a +get|a) (~b alldbs +delifeq)",
}


def from_file(tmp_path, text):
    (tmp_path / "users.acl").write_text(text)
    return [user_of(user) for user in load(flags={"acl": {"file": tmp_path / "users.acl"}}, environ={}).user]


@pytest.mark.parametrize("rules", RULE_SETS.values(), ids=RULE_SETS)
def test_all_three_ways_make_the_same_user(client, tmp_path, rules):
    assert ask(client, f"ACL SETUSER u on >pw {rules}") == b"OK"
    line = ask(client, "ACL LIST")[-1].decode()
    [configured] = load(flags={"user": [{"name": "u", "password": "pw", "rules": rules}]}, environ={}).user
    users = [user_of(configured), *from_file(tmp_path, line), *from_file(tmp_path, f"\nuser u {rules} >pw on\r\n")]
    assert [user.describe() for user in users] == [line] * 3
    assert all(rule in line for rule in rules.lower().split() if "|" in rule)
    assert ask(client, line.replace("user u", "ACL SETUSER twin")) == b"OK"
    assert ask(client, "ACL GETUSER twin") == ask(client, "ACL GETUSER u")


@pytest.mark.parametrize(
    "rule",
    ["+selct|0", "-select|0", "+select|", "+sentinel|monitr", "+hotkeys|x", "+@jsn", "+jsn.get", "+get|É", "db=0"],
)
def test_what_cannot_be_enforced_is_refused(client, tmp_path, rule):
    assert rule in error_text(ask(client, f"ACL SETUSER u {rule}"))
    with pytest.raises(ConfigError):
        from_file(tmp_path, f"user u on >pw {rule}")


@pytest.mark.parametrize(
    ("rules", "line", "is_allowed"),
    [
        ("+select|0", "SELECT 0", True),
        ("+select|0", "SELECT 1", False),
        ("+select|0 +select|1", "SELECT 1", True),
        ("+@all -select +select|0", "SELECT 1", False),
        ("+select +select|0", "SELECT 1", True),
        ("+select|0 -select", "SELECT 0", False),
        ("+select|0 -@connection", "SELECT 0", False),
        ("+select|0 -@write", "SELECT 0", True),
        ("(+select|2)", "SELECT 2", True),
        ("~* +set|a", "SET A 1", True),
        ("~* +set|a", "SET b a", False),
        ("~b +set|a", "SET a 1", False),
        ("&* +publish|a", "PUBLISH a b", True),
        ("&* +publish|a", "PUBLISH b a", False),
        ("+info|server", "INFO SERVER", True),
        ("+info|server", "INFO", False),
        ("~* +xread|a", "XREAD STREAMS a 0", False),
        ("+sentinel|monitor", "SENTINEL MASTERS", False),
    ],
)
def test_first_arguments(client, rules, line, is_allowed):
    assert ask(client, f"ACL SETUSER u on >pw {rules}") == b"OK"
    assert (ask(client, f"ACL DRYRUN u {line}") == b"OK") == is_allowed
    assert ask(client, "AUTH u pw") == b"OK"
    assert str(ask(client, line)).startswith("NOPERM") != is_allowed


@pytest.mark.parametrize("text", ["", "u on >secret", "user u >my secret", "user u (+get >secret", "user u\nuser u"])
def test_a_bad_file_is_refused_without_its_passwords(tmp_path, text):
    with pytest.raises(ConfigError) as error:
        from_file(tmp_path, text)
    assert "secret" not in str(error.value)


def test_a_user_of_a_file_begins_without_rights(tmp_path):
    assert [user.describe() for user in from_file(tmp_path, "user u on +@all reset on")] == [
        "user u off resetchannels -@all"
    ]
