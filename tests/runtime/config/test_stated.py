"""The text by which nodes compare their configurations, and how the log tells of what is wrong."""

from __future__ import annotations

from typing import Any

from structlog.testing import capture_logs

from riverbus.core.model.rules import rules_to_bytes
from riverbus.runtime.admin.logs import WarningLog
from riverbus.runtime.config.channel_rules import rules_of, stated_of
from riverbus.runtime.config.config import Config


def configured(**sections: Any) -> Config:
    layers: dict[str, Any] = {"file": sections}
    return Config(**layers)


def test_settings_that_concern_all_nodes_are_stated_as_an_operator_writes_them() -> None:
    config = configured(
        history={"count": 5}, limits={"retained": "8MiB"}, channel=[{"match": "a*", "history": {"age": "1h"}}]
    )
    stated = stated_of(config, b"")
    assert (stated["history.count"], stated["history.age"], stated["limits.retained"]) == ("5", '"5m"', "8MiB")
    assert stated["[[channel]] 1"] == 'a* {"history":{"age":3600000}}'
    assert "limits.registry" not in stated, "machines differ"


def test_a_password_is_compared_and_not_shown() -> None:
    def user_text(password: str, secret: bytes) -> str:
        return stated_of(configured(user=[{"name": "ann", "password": password, "rules": "+@all"}]), secret)[
            "[[user]] ann"
        ]

    assert user_text("tulip", b"secret") == user_text("tulip", b"secret")
    assert user_text("tulip", b"secret") != user_text("rose", b"secret")
    assert user_text("tulip", b"secret") != user_text("tulip", b"another"), "who listens cannot try passwords"
    assert "tulip" not in user_text("tulip", b"secret")


def test_a_warning_is_logged_once_a_minute_while_its_words_change() -> None:
    now = 100.0
    with capture_logs() as logged:
        log = WarningLog(lambda: now)
        for seconds in (0, 1, 2, 61):
            now = 100.0 + seconds
            log.poll({"history": f"reaches back {seconds} s", "configuration": "differs"})
        now += 61
        log.poll({})
    assert [line["event"] for line in logged] == [
        "reaches back 0 s",
        "differs",
        "reaches back 61 s",
        "warning cleared: history",
        "warning cleared: configuration",
    ]


def test_without_settings_for_the_disk_a_node_states_what_an_older_release_does():
    config = Config(file={"channel": [{"match": "a"}], "limits": {"cache": "1MiB"}})
    said = f"{stated_of(config, b'secret')} {rules_to_bytes(rules_of(config, 1))}"
    assert not any(word in said for word in ("storage", "stored", "cache"))


def test_settings_for_the_disk_are_stated_and_inherited():
    channels = [{"match": "a"}, {"match": "b", "storage": "Memory"}]
    config = Config(file={"history": {"storage": "disk"}, "channel": channels, "limits": {"stored": "1GiB"}})
    assert [rule.storage for rule in rules_of(config, 1).in_order] == ["disk", "memory", "disk"]
    assert stated_of(config, b"secret").items() >= {("history.storage", '"disk"'), ("limits.stored", "1GiB")}
