"""Backups in a real S3 server on loopback, and what can go wrong on the way there."""

import io
import signal
import socket
import subprocess
import sys
import uuid
from dataclasses import asdict, replace
from pathlib import Path

import pytest
from botocore.exceptions import ConnectionClosedError
from botocore.httpsession import URLLib3Session
from botocore.response import StreamingBody
from botocore.retries.standard import ExponentialBackoff

from riverbus import limits
from riverbus.backups.bucket import Bucket, part_bytes_for
from riverbus.backups.settings import BackupError, Settings
from riverbus.backups.store import opened
from riverbus.cli.backup_files import newest_file, plain_backup
from riverbus.limits import GIB, MIB
from tests.backups.making import B, days, get, plain, put
from tests.kit.deadlines import deadline
from tests.kit.s3 import ACCESS_KEY, BUCKET, SECRET_KEY, s3_server

pytestmark = pytest.mark.full

KILLED = """
import os, signal
from riverbus.backups.packing import Joined
from riverbus.backups.settings import Settings
from tests.backups.making import plain_chunks, put

def chunks():
    yield from plain_chunks(day=1, size=20 << 20)
    os.kill(os.getpid(), signal.SIGKILL)

put(Settings(**{settings}), source=Joined(chunks()))
"""


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    with s3_server(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest.fixture
def settings(s3, monkeypatch):
    variables = s3.variables(f"{uuid.uuid4().hex}/site")
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(limits, "S3_PART_BYTES", 5 * MIB)
    monkeypatch.setattr(ExponentialBackoff, "delay_amount", lambda *_: 0)
    return Settings(variables["RIVERBUS_BACKUP_TO"], endpoint=s3.endpoint, access_key=ACCESS_KEY, secret_key=SECRET_KEY)


def uploads(s3, settings):
    return s3.client.list_multipart_uploads(Bucket=BUCKET, Prefix=settings.to.split("/", 3)[3]).get("Uploads", [])


def test_the_variables_alone_find_and_open_the_newest_backup(settings, monkeypatch):
    monkeypatch.setenv("RIVERBUS_BACKUP_PASSPHRASE", "sesame")
    monkeypatch.setenv("AWS_PROFILE", "of-another-program")
    put(settings)
    put(replace(settings, passphrase="sesame"), day=1)
    put(replace(settings, to=f"{settings.to}/below"), B)
    put(replace(settings, to=f"{settings.to}-beside"), B)
    with plain_backup(newest_file(None, None, ""), None) as (file, _):
        assert file.read(MIB) == plain(day=1)


def test_parts_are_equal_and_plain_and_outlast_lost_answers(settings, monkeypatch):
    send, requests = URLLib3Session.send, {}

    def lose_first_answer(session, request):
        response = send(session, request)
        if "uploadId" in request.url and request.url not in requests:
            requests[request.url] = request
            raise ConnectionClosedError(endpoint_url=request.url)
        return response

    monkeypatch.setattr(URLLib3Session, "send", lose_first_answer)
    backup = put(settings, size=11 * MIB).backup
    assert get(settings, backup) == plain(size=11 * MIB)
    sizes = [int(request.headers["Content-Length"]) for request in requests.values() if request.method == "PUT"]
    assert sizes == [5 * MIB, 5 * MIB, backup.bytes - 10 * MIB]
    assert not [name for request in requests.values() for name in request.headers if "checksum" in name.lower()]


def test_the_endpoint_may_end_in_the_bucket(settings):
    put(replace(settings, endpoint=f"{settings.endpoint}/{BUCKET}"))
    assert days(settings) == [0]


def test_a_bucket_with_object_lock_takes_backups_and_warns_of_versions(s3, settings):
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}}
    s3.client.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    s3.client.put_object_lock_configuration(Bucket="locked", ObjectLockConfiguration=lock)
    settings = replace(settings, to="s3://locked/site", keep_ms=1)
    put(settings)
    stored = put(settings, day=1)
    assert "old versions" in stored.warnings[-1]
    assert get(settings, stored.backup) == plain(day=1)


def test_a_broken_download_resumes(settings):
    backup = put(settings, size=3 * MIB).backup

    def cut(parsed, **_):
        parsed["Body"] = StreamingBody(io.BytesIO(parsed["Body"].read()[:MIB]), parsed["ContentLength"])

    with opened(settings) as bucket:
        whole = b"".join(bucket.read(backup.name))
        bucket._clients.transfer.meta.events.register("after-call.s3.GetObject", cut)
        assert b"".join(bucket.read(backup.name)) == whole


def test_a_listing_has_all_pages(settings):
    pages = []

    def shorten(params, **_):
        params["MaxKeys"] = 2
        pages.append(params)

    with opened(settings) as bucket:
        bucket._clients.listing.meta.events.register("provide-client-params.s3.ListObjectsV2", shorten)
        for name in "abcde":
            bucket.mark(name)
        assert (sorted(bucket.sizes()), len(pages)) == (list("abcde"), 3)


def test_too_many_parts_end_the_upload(s3, settings, monkeypatch):
    assert part_bytes_for(1000 * GIB) * limits.S3_PARTS_MAX > 4000 * GIB
    monkeypatch.setattr(limits, "S3_PARTS_MAX", 1)
    with pytest.raises(BackupError, match="parts of 5 MiB"):
        put(settings, size=6 * MIB)
    assert days(settings) == uploads(s3, settings) == []


def test_a_killed_upload_harms_nothing_and_is_cleaned_up_later(s3, settings):
    good = put(settings).backup
    command = [sys.executable, "-c", KILLED.format(settings=asdict(settings))]
    assert subprocess.call(command, cwd=Path(__file__).parents[2], timeout=deadline(60)) == -signal.SIGKILL
    assert (days(settings), get(settings, good)) == ([0], plain())
    for day in range(3):
        put(settings, B, day)
    put(settings, day=2)
    assert len(uploads(s3, settings)) == 1
    put(settings, day=3)
    assert uploads(s3, settings) == []


@pytest.mark.parametrize("step", ["write", "mark", "remove"])
def test_two_runs_at_once_leave_a_good_backup(settings, monkeypatch, step):
    settings = replace(settings, keep_ms=1, room_bytes=2000)
    put(settings)
    method = getattr(Bucket, step)

    def overtaken(*arguments):
        monkeypatch.setattr(Bucket, step, method)
        put(settings, day=2)
        method(*arguments)

    monkeypatch.setattr(Bucket, step, overtaken)
    put(settings, day=1)
    assert days(settings) == [2]


@pytest.mark.parametrize(
    ("mistake", "said"),
    [
        ({"secret_key": "wrong-key"}, "secret_key does not match"),
        ({"access_key": "wrong-key"}, "access_key is unknown"),
        ({"secret_key": ""}, "must be set"),
        ({"to": "s3://absent/site"}, "the bucket does not exist"),
        ({"to": "s3://a b"}, "valid bucket name"),
    ],
)
def test_a_mistake_is_named_without_secrets(settings, mistake, said):
    good = put(settings).backup
    with pytest.raises(BackupError, match=said) as failed:
        put(replace(settings, keep_ms=1, **mistake), day=1)
    assert "-key" not in f"{failed.value} {settings}"
    assert get(settings, good) == plain()


def test_an_endpoint_that_hangs_or_is_down_is_named(settings, monkeypatch):
    monkeypatch.setattr(limits, "S3_PROBE_TIMEOUT_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        settings = replace(settings, endpoint=f"http://127.0.0.1:{silent.getsockname()[1]}")
        with pytest.raises(BackupError, match=f"{settings.endpoint}: the request timed out"):
            put(settings)
    with pytest.raises(BackupError, match="cannot connect"):
        put(settings)
