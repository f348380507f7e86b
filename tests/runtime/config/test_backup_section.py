"""The section [backup]."""

import pytest

from riverbus.runtime.config.config import ConfigError, load, load_backup
from riverbus.runtime.reload import merged


@pytest.mark.parametrize(
    ("name", "value", "problem"),
    [
        ("TO", "gs://bucket", "must be a folder or s3://BUCKET/PREFIX, got 'gs://bucket'"),
        ("TO", "s3:/bucket", "must be a folder or s3"),
        ("TO", "s3://key:hidden@bucket", "must not contain credentials"),
        ("ENDPOINT", "https://key:hidden@localhost", "must not contain credentials"),
        ("ENDPOINT", "localhost:9000", "must be a URL"),
        ("AT", "24:00", "must be a time of day"),
        ("EVERY", "0", "must be from 1s"),
        ("KEEP", "14", "is not a duration"),
        ("SECRET_KEY", "hidden", "must be set together"),
        ("SESSION_TOKEN", "hidden", "must come with backup.access_key"),
        ("ADDRESSING", "host", "virtual"),
    ],
)
def test_a_bad_value_is_refused_without_its_secret(name, value, problem):
    with pytest.raises(ConfigError, match=problem) as refused:
        load(environ={f"RIVERBUS_BACKUP_{name}": value})
    assert "hidden" not in str(refused.value)


def test_variables_override_the_file_unless_they_are_empty(tmp_path):
    path, secret = tmp_path / "riverbus.toml", tmp_path / "secret"
    path.write_text('[node]\nrelative_to = "config"\n[backup]\nto = "kept"\nat = 04:30:00\npassphrase = "old"')
    secret.write_text("new\n")
    environ = {"RIVERBUS_BACKUP_TO": "", "RIVERBUS_BACKUP_PASSPHRASE_FILE": str(secret)}
    backup = load_backup(path, environ)
    assert (backup.to, backup.at, backup.read_secret("passphrase")) == (str(tmp_path / "kept"), "04:30", "new")
    assert merged(load(environ={}), load(path, environ=environ), 1).backup == backup
