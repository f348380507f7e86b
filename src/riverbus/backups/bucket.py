"""An S3 bucket as the destination of backups, through botocore, which signs, paginates and retries.

It keeps to what compatible providers share: parts of equal size, no optional checksum headers, no conditional writes
and no batch deletes. The keys are always the configured ones, so no cloud's metadata service is ever asked.
"""

from __future__ import annotations

import os
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import cache
from typing import Any
from urllib.parse import urlsplit

from botocore import exceptions
from botocore.config import Config
from botocore.parsers import ResponseParserError
from botocore.session import Session
from urllib3.exceptions import HTTPError

from riverbus import limits
from riverbus.backups.catalog import Backup, parse
from riverbus.backups.destination import Destination
from riverbus.backups.packing import Joined, chunks_of
from riverbus.backups.settings import S3_SCHEME, BackupError, Settings

_NO_AWS_FILES = {
    "profile": (None, None, None, None),
    "config_file": (None, None, os.devnull, None),
    "credentials_file": (None, None, os.devnull, None),
}
_WRONG_REGION = "backup.region and backup.endpoint must be those of the bucket"
_REFUSALS = {
    "NoSuchBucket": "the bucket does not exist: create it, or correct backup.to",
    "NoSuchKey": "there is no such backup",
    "NoSuchUpload": "the upload was aborted, by newer backups or by a rule of the bucket",
    "InvalidAccessKeyId": "backup.access_key is not known there",
    "SignatureDoesNotMatch": "backup.secret_key is not the one of backup.access_key",
    "AccessDenied": "access is denied: check backup.access_key, backup.secret_key and their rights",
    "RequestTimeTooSkewed": "this machine's clock is wrong",
    "AuthorizationHeaderMalformed": _WRONG_REGION,
    "PermanentRedirect": _WRONG_REGION,
}


class Bucket(Destination):
    def __init__(self, settings: Settings) -> None:
        self._bucket, _, prefix = settings.to.removeprefix(S3_SCHEME).partition("/")
        self._prefix = f"{prefix.strip('/')}/".lstrip("/")
        _check(settings)
        # Commands begin with a listing, so its short timeout is what finds a dead endpoint.
        self._listing = _client(settings, limits.S3_LIST_TIMEOUT_S, limits.S3_LIST_ATTEMPTS)
        self._client = _client(settings, limits.S3_TIMEOUT_S, limits.S3_ATTEMPTS)

    def address(self, name: str = "") -> str:
        return f"{S3_SCHEME}{self._bucket}/{self._prefix}{name}".rstrip("/")

    def prepare(self) -> None:
        self.sizes()

    def sizes(self) -> dict[str, int]:
        paginator = self._listing.get_paginator("list_objects_v2")
        with self._explained("list"):
            responses = paginator.paginate(Bucket=self._bucket, Prefix=self._prefix, Delimiter="/")
            found = (item for response in responses for item in response.get("Contents", ()))
            return {item["Key"].removeprefix(self._prefix): item["Size"] for item in found}

    def read(self, name: str) -> Generator[bytes, None, None]:
        """Yields an object's bytes, and resumes a download that breaks: botocore retries only until a body begins."""
        offset = failures = 0
        with self._explained("read", name):
            while True:
                rest = {"Range": f"bytes={offset}-"} if offset else {}
                response = self._client.get_object(**self._object(name), **rest)
                try:
                    with closing(response["Body"]) as body:
                        for chunk in chunks_of(body):
                            offset += len(chunk)
                            failures = 0
                            yield chunk
                    return
                except (exceptions.BotoCoreError, HTTPError):
                    failures += 1
                    if failures == limits.S3_ATTEMPTS:
                        raise

    def write(self, backup: Backup, chunks: Iterable[bytes], history_bytes: int) -> None:
        target = self._object(backup.name)
        with self._explained("write to"):
            upload = target | {"UploadId": self._client.create_multipart_upload(**target)["UploadId"]}
            try:
                parts = self._send_parts(upload, Joined(chunks), part_bytes_for(history_bytes))
                with _unless_upload_is_gone():  # a retry after a lost answer finds none: reading back decides
                    self._client.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
            except BaseException:
                with suppress(exceptions.BotoCoreError, exceptions.ClientError):  # then a later run does it
                    self._listing.abort_multipart_upload(**upload)
                raise

    def mark(self, name: str) -> None:
        with self._explained("write", name):
            self._client.put_object(**self._object(name), Body=b"")

    def delete(self, name: str) -> None:
        with self._explained("delete", name):
            self._client.delete_object(**self._object(name))

    def abort_uploads_before(self, backup: Backup) -> None:
        """Aborts the cluster's uploads with a lower number. One with the same number may belong to a living run."""
        paginator = self._client.get_paginator("list_multipart_uploads")
        with self._explained("clean up unfinished uploads in"):
            responses = paginator.paginate(Bucket=self._bucket, Prefix=self._prefix)
            for upload in [upload for response in responses for upload in response.get("Uploads", ())]:
                other = parse(upload["Key"].removeprefix(self._prefix))
                if other is not None and other.cluster == backup.cluster and other.number < backup.number:
                    with _unless_upload_is_gone():
                        self._client.abort_multipart_upload(**self._object(other.name), UploadId=upload["UploadId"])

    def close(self) -> None:
        self._listing.close()
        self._client.close()

    def _object(self, name: str) -> dict[str, str]:
        return {"Bucket": self._bucket, "Key": self._prefix + name}

    def _send_parts(self, upload: dict[str, str], file: Joined, part_bytes: int) -> list[dict[str, object]]:
        parts = []
        for number, part in enumerate(chunks_of(file, part_bytes), 1):
            if number > limits.S3_PARTS_MAX:
                most = f"{limits.S3_PARTS_MAX:,} parts of {part_bytes // limits.MIB} MiB"
                raise BackupError(f"a backup in a bucket must fit in {most}, and this one is larger: use a folder")
            response = self._client.upload_part(**upload, PartNumber=number, Body=part)
            parts.append({"PartNumber": number, "ETag": response["ETag"]})
        return parts

    @contextmanager
    def _explained(self, verb: str, name: str = "") -> Iterator[None]:
        """Turns the library's errors into BackupError."""
        try:
            yield
        except (exceptions.BotoCoreError, exceptions.ClientError, ResponseParserError, HTTPError) as error:
            where = f"{self.address(name)} at {self._client.meta.endpoint_url}"
            raise BackupError(f"can't {verb} {where}: {_reason(error)}") from None


def part_bytes_for(history_bytes: int) -> int:
    """Returns the size of an upload's parts. The total is unknown, so there is room for four times the history."""
    mebibytes = 4 * history_bytes // limits.S3_PARTS_MAX // limits.MIB + 1
    return max(limits.S3_PART_BYTES, mebibytes * limits.MIB)


def _check(settings: Settings) -> None:
    if not (settings.access_key and settings.secret_key):
        raise BackupError("backup.access_key and backup.secret_key must be set for a bucket")
    endpoint = urlsplit(settings.endpoint)
    is_plain_url = endpoint.scheme in ("http", "https") and "@" not in settings.endpoint
    if settings.endpoint and not is_plain_url:
        raise BackupError("backup.endpoint must begin with https:// or http://, and hold no password")


@cache
def _session() -> Session:
    """Returns the one session, which holds S3's parsed description and no keys."""
    return Session(_NO_AWS_FILES)


def _client(settings: Settings, timeout_s: float, attempts: int) -> Any:
    config = Config(
        connect_timeout=timeout_s,
        read_timeout=timeout_s,
        retries={"mode": "standard", "total_max_attempts": attempts},
        request_checksum_calculation="when_required",
        response_checksum_validation="when_required",
        defaults_mode="standard",  # "auto", which a variable could choose, asks the metadata service
        ignore_configured_endpoint_urls=True,
    )
    return _session().create_client(
        "s3",
        region_name=settings.region or "us-east-1",
        endpoint_url=settings.endpoint or None,
        aws_access_key_id=settings.access_key,
        aws_secret_access_key=settings.secret_key,
        config=config,
    )


@contextmanager
def _unless_upload_is_gone() -> Iterator[None]:
    try:
        yield
    except exceptions.ClientError as error:
        if _code_of(error) != "NoSuchUpload":
            raise


def _code_of(error: exceptions.ClientError) -> str:
    return str(error.response.get("Error", {}).get("Code"))


def _reason(error: Exception) -> str:
    """Explains an error. A server's own text is left out, since it may quote a key."""
    match error:
        case exceptions.ClientError():
            code = _code_of(error)
            return f"{_REFUSALS.get(code, 'the request was refused')} ({code})"
        case exceptions.ConnectTimeoutError() | exceptions.ReadTimeoutError():
            return "it does not answer in time"
        case exceptions.SSLError():
            return f"TLS failed: {error.kwargs['error']}"
        case exceptions.ConnectionError():
            return "no connection can be made: check backup.endpoint"
        case exceptions.ParamValidationError():
            return "the destination must be s3://BUCKET/PREFIX, with a valid name of a bucket"
        case ResponseParserError():
            return "it does not speak S3: check backup.endpoint"
    return f"the connection failed ({type(error).__name__})"
