"""`riverbus config check` names everything that a configuration of 0.8 must change, in one run."""

import json

from typer.testing import CliRunner

from riverbus.cli.main import app

APP = '[[app]]\nid = "1"\nkey = "key"\nsecret = "a secret that is long enough"\n'
OLD = """
[node]
lease_reads = true
[http]
keep_built_in_app = true
[[user]]
name = "reports"
password = "one"
[[user]]
name = "billing"
password = "two"
"""


def check(tmp_path, text, **variables):
    (file := tmp_path / "riverbus.toml").write_text(text)
    return json.loads(CliRunner().invoke(app, ["config", "check", str(file), "--json"], env=variables).stdout)


def subjects(lines):
    return [line.partition(":")[0] for line in lines]


def test_errors_and_notes_come_in_one_run(tmp_path):
    found = check(tmp_path, f'{OLD}{APP}stream_ttl = "7d"\n')
    removed, reports, billing = found["problems"]
    assert "http.keep_built_in_app: was removed" in removed
    assert ("'reports'" in reports, "'billing'" in billing) == (True, True)
    expected = ["app.0.client_events", "app.0.open_history", "app.0.stream_ttl", "node.lease_reads"]
    assert subjects(found["notes"]) == expected


def test_a_removed_setting_of_an_app_is_explained(tmp_path):
    [problem] = check(tmp_path, f"{APP}terminate_revokes = false\n")["problems"]
    assert "app.0.terminate_revokes: was removed" in problem


def test_a_node_without_an_app_gets_a_note_that_fails_no_check(tmp_path):
    found = check(tmp_path, "")
    [note] = found["notes"]
    assert found["ok"]
    assert all(words in note for words in ("built-in app", "riverbus app add", "open_history"))
    assert "note: app:" in CliRunner().invoke(app, ["config", "check", str(tmp_path / "riverbus.toml")]).stderr


def test_variables_are_checked_like_the_file(tmp_path):
    found = check(tmp_path, APP, RIVERBUS_HTTP_KEEP_BUILT_IN_APP="true", RIVERBUS_APP_CLIENT_EVENTS="true")
    assert subjects(found["problems"]) == ["RIVERBUS_HTTP_KEEP_BUILT_IN_APP"]
    assert subjects(found["notes"]) == ["app.0.open_history"]


def test_a_configuration_that_states_its_choices_gets_no_notes(tmp_path):
    text = f'[node]\nlease_reads = true\n{APP}client_events = false\nopen_history = []\nstream_ttl = "7d"\n'
    assert check(tmp_path, text) == {"ok": True, "problems": []}
