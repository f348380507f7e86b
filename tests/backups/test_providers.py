"""The ways in which S3-compatible services differ, against a mock on loopback."""

import os
import socket
from dataclasses import replace

import pytest

from riverbus import limits
from riverbus.backups.settings import BackupError, Settings
from riverbus.cli.backup_files import settings_of
from tests.backups.making import days, get, plain, put
from tests.kit.s3 import ACCESS_KEY, BUCKET, SECRET_KEY
from tests.kit.s3_mock import ROLE_TOKEN, mock_s3

pytestmark = pytest.mark.full

EXPIRY = "<NoncurrentVersionExpiration><NoncurrentDays>7</NoncurrentDays></NoncurrentVersionExpiration>"


@pytest.fixture(autouse=True)
def s3(monkeypatch):
    """The mock. Every source of keys points at it, no name is resolved, and no other address can be reached."""
    with mock_s3() as server:
        for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
            monkeypatch.delenv(name)
        for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "BOTO_CONFIG"):
            monkeypatch.setenv(name, os.devnull)
        for name in ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_STS"):
            monkeypatch.setenv(name, f"{server.url}/role/")

        def resolve(host, port, *_):
            assert host in ("127.0.0.1", "s3.localhost", f"{BUCKET}.s3.localhost")
            assert port == server.server_port
            return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", server.server_address)]

        monkeypatch.setattr(socket, "getaddrinfo", resolve)
        yield server


@pytest.fixture
def settings(s3):
    return Settings(f"s3://{BUCKET}/site", endpoint=s3.url, access_key=ACCESS_KEY, secret_key=SECRET_KEY)


@pytest.mark.parametrize("are_files", [False, True])
def test_a_temporary_key_may_have_line_ends(s3, settings, are_files, tmp_path, monkeypatch):
    s3.token = "temporary"
    keys = {"ACCESS_KEY": ACCESS_KEY, "SECRET_KEY": SECRET_KEY, "SESSION_TOKEN": s3.token}
    for name, value in (keys | {"TO": settings.to, "ENDPOINT": s3.url, "REGION": "auto"}).items():
        line = f"\ufeff{value}\r\n"
        if are_files and name in keys:
            (tmp_path / name).write_text(line)
            monkeypatch.setenv(f"RIVERBUS_BACKUP_{name}_FILE", str(tmp_path / name))
        else:
            monkeypatch.setenv(f"RIVERBUS_BACKUP_{name}", line)
    read = settings_of(None, None)
    assert read == replace(settings, session_token=s3.token, region="auto")
    assert get(read, put(read).backup) == plain()


@pytest.mark.parametrize("source", ["machine", "container", "web identity"])
def test_a_role_is_asked_for_only_with_its_option(s3, settings, source, tmp_path, monkeypatch):
    if source == "container":
        monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{s3.url}/role/keys")
    if source == "web identity":
        (tmp_path / "token").write_text("of-the-pod")
        monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(tmp_path / "token"))
        monkeypatch.setenv("AWS_ROLE_ARN", "arn:aws:iam::000000000000:role/backups")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", str(source != "machine"))
    keyless = replace(settings, access_key="", secret_key="")
    put(settings)
    with pytest.raises(BackupError, match=r"or backup\.role"):
        put(keyless)
    assert s3.role_requests == 0
    s3.token = ROLE_TOKEN
    assert put(replace(keyless, role=True), day=1).good_count == 2
    s3.refusal = "ExpiredToken", f"{ROLE_TOKEN} is too old"
    with pytest.raises(BackupError, match=r"\*\*\* is too old"):
        put(replace(keyless, role=True))


def test_a_missing_role_is_named(settings, monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with pytest.raises(BackupError, match="has no role"):
        put(replace(settings, access_key="", secret_key="", role=True))


def test_a_locked_backup_stays_good_and_others_expire(s3, settings):
    s3.locked = {f"site/{put(settings).backup.name}"}
    put(settings, day=1)
    [warning] = put(replace(settings, keep_ms=1), day=2).warnings
    assert "the object is locked" in warning
    assert days(settings) == [0, 2]


@pytest.mark.parametrize(
    ("endpoint", "addressing", "habits"),
    [
        ("s3.localhost:{}", "virtual", {"path_style_error": "AccessDenied"}),
        ("s3.localhost:{}", "auto", {"path_style_error": "SecondLevelDomainForbidden"}),
        ("s3.localhost:{}/backups", "auto", {}),
        ("s3.localhost:{}/backups/", "auto", {"lists_at_any_key": True}),
        ("backups.s3.localhost:{}", "auto", {}),
        ("backups.s3.localhost:{}", "auto", {"has_virtual_hosts": False}),
        ("s3.localhost:{}/storage", "auto", {"proxy_path": "/storage"}),
        ("s3.localhost:{}/backups", "auto", {"proxy_path": "/backups"}),
    ],
)
def test_each_form_of_endpoint_reaches_the_same_files(s3, settings, endpoint, addressing, habits):
    first = put(settings).backup
    vars(s3).update(habits)
    settings = replace(settings, endpoint=f"http://{endpoint.format(s3.server_port)}", addressing=addressing)
    second = put(settings, day=1)
    assert (second.warnings, days(settings), get(settings, first)) == ([], [0, 1], plain())
    assert f"site/{second.backup.name}" in s3.objects


def test_backups_with_the_bucket_in_their_keys_are_found_and_expire(s3, settings):
    nested = put(replace(settings, to=f"s3://{BUCKET}/{BUCKET}/site")).backup
    settings = replace(settings, endpoint=f"{s3.url}/{BUCKET}", keep_ms=1)
    assert (days(settings), get(settings, nested)) == ([0], plain())
    assert put(settings, day=1).expired == [nested.name]
    assert len(s3.objects) == 2


def test_a_bucket_that_only_the_endpoint_names_is_explained(s3, settings):
    with pytest.raises(BackupError, match="seems to include a bucket name"):
        put(replace(settings, to="s3://site", endpoint=f"{s3.url}/{BUCKET}"))


def test_a_truncated_listing_without_a_token_is_an_error(s3, settings):
    put(settings)
    put(settings, day=1)
    s3.listed_max = 1
    with pytest.raises(BackupError, match="truncated the listing"):
        days(settings)


def test_a_listing_may_take_longer_than_a_dead_endpoint_gets(s3, settings, monkeypatch):
    put(settings)
    monkeypatch.setattr(limits, "S3_PROBE_TIMEOUT_S", 2)
    s3.listing_s = 2.2
    assert days(settings) == [0]


@pytest.mark.parametrize(
    ("habits", "said"),
    [
        ({}, ["add a lifecycle rule"]),
        ({"lifecycle": f"<Filter><Prefix>other/</Prefix></Filter>{EXPIRY}"}, ["add a lifecycle rule"]),
        ({"lifecycle": f"<Filter/>{EXPIRY}"}, []),
        ({"shows_configuration": False}, ["unless a lifecycle rule"]),
        ({"shows_configuration": False, "is_versioned": False}, []),
    ],
)
def test_versions_that_keep_expired_backups_are_a_warning(s3, settings, habits, said):
    vars(s3).update({"is_versioned": True} | habits)
    put(settings)
    warnings = put(replace(settings, keep_ms=1), day=1).warnings
    assert all(words in warning for words, warning in zip(said, warnings, strict=True))


def test_the_servers_explanation_is_short_plain_and_without_secrets(s3, settings):
    s3.refusal = "CapExceeded", f"{ACCESS_KEY} {SECRET_KEY}\n a%2Fb \u202e is over its cap {'x' * 9000}"
    with pytest.raises(BackupError) as failed:
        put(replace(settings, session_token="a/b"))
    assert r"CapExceeded: *** *** *** \u202e is over its cap" in str(failed.value)
    assert len(str(failed.value)) < limits.BACKUP_FAILURE_CHARS_MAX


def test_an_empty_passphrase_lets_only_a_cluster_without_encryption_go_on(s3, settings, monkeypatch):
    for name in ("to", "endpoint", "access_key", "secret_key", "passphrase"):
        monkeypatch.setenv(f"RIVERBUS_BACKUP_{name.upper()}", getattr(settings, name))
    in_doubt = settings_of(None, None)
    with pytest.raises(BackupError, match="set but empty"):
        put(in_doubt)
    put(settings)
    assert "set but empty" in put(in_doubt, day=1).warnings[0]
    put(replace(settings, passphrase="open sesame"), day=2)
    with pytest.raises(BackupError, match="set but empty"):
        put(in_doubt, day=3)


def test_a_file_url_as_a_flag_insists_on_a_folder(tmp_path, monkeypatch):
    monkeypatch.setenv("RIVERBUS_BACKUP_REGION", "auto")
    settings = settings_of(None, f"file://{tmp_path}")
    assert (settings.to, settings.keeps_all) == (str(tmp_path), "")
