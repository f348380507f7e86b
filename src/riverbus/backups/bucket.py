"""An S3 bucket as the destination of backups, through botocore, which signs, paginates and retries.

It keeps to what compatible providers share: parts of equal size, no conditional writes and no batch deletes. The only
checksum is Content-MD5: Object Lock needs one, and some providers refuse the newer headers.
"""

from __future__ import annotations

import hashlib
from base64 import b64encode
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import cached_property
from typing import Any

from botocore import exceptions
from botocore.parsers import ResponseParserError
from urllib3.exceptions import HTTPError

from riverbus import limits
from riverbus.backups.catalog import Backup, parse
from riverbus.backups.destination import Destination
from riverbus.backups.packing import Joined, chunks_of
from riverbus.backups.s3_clients import Clients, Connector, Route
from riverbus.backups.s3_errors import BAD_ANSWERS, FAILURES, NEEDS_VIRTUAL_HOST, IncompleteListing, code_of, reason_of
from riverbus.backups.settings import S3_SCHEME, BackupError, Refused, Settings

_WRONG_ROUTE = (*BAD_ANSWERS, exceptions.ConnectionClosedError)  # a proxy may hang up at an unknown path
_LISTING_FIELDS = frozenset(("Name", "KeyCount", "IsTruncated", "Contents"))


class Bucket(Destination):
    def __init__(self, settings: Settings) -> None:
        self._bucket, _, prefix = settings.to.removeprefix(S3_SCHEME).partition("/")
        self._prefix = f"{prefix.strip('/')}/".lstrip("/")
        self._stated = Route(settings.endpoint, settings.addressing)
        self._connector = Connector(settings)
        # With the bucket in the endpoint, 0.6 named it twice, and some servers took the second as part of the key.
        self._nested_prefix = f"{self._bucket}/{self._prefix}"
        self._nested: dict[str, int] = {}
        self._has_left_version = False

    def address(self, name: str = "") -> str:
        return f"{S3_SCHEME}{self._bucket}/{self._prefix}{name}".rstrip("/")

    def prepare(self) -> None:
        _ = self._clients

    def sizes(self) -> dict[str, int]:
        with self._explained("list"):
            return self._list(self._clients, self._prefix) | self._nested

    def read(self, name: str) -> Generator[bytes, None, None]:
        """Yields an object's bytes, and resumes a download that breaks: botocore retries only until a body begins."""
        offset = failures = 0
        with self._explained("read", name):
            while True:
                rest = {"Range": f"bytes={offset}-"} if offset else {}
                response = self._clients.transfer.get_object(**self._object(name), **rest)
                try:
                    with closing(response["Body"]) as body:
                        for chunk in chunks_of(body):
                            offset += len(chunk)
                            failures = 0
                            yield chunk
                    return
                except exceptions.BotoCoreError, HTTPError:
                    failures += 1
                    if failures == limits.S3_ATTEMPTS:
                        raise

    def write(self, backup: Backup, chunks: Iterable[bytes], history_bytes: int) -> None:
        target = self._object(backup.name)
        with self._explained("write to"):
            upload = target | {"UploadId": self._clients.transfer.create_multipart_upload(**target)["UploadId"]}
            try:
                parts = self._send_parts(upload, Joined(chunks), part_bytes_for(history_bytes))
                with _unless_upload_is_gone():  # a retry after a lost answer finds none: reading back decides
                    self._clients.transfer.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
            except BaseException:
                with suppress(exceptions.BotoCoreError, exceptions.ClientError):  # then a later run does it
                    self._clients.probe.abort_multipart_upload(**upload)
                raise

    def mark(self, name: str) -> None:
        with self._explained("write", name):
            self._clients.transfer.put_object(**self._object(name), **_body(b""))

    def delete(self, name: str) -> None:
        with self._explained("delete", name):
            response = self._clients.transfer.delete_object(**self._object(name))
        self._nested.pop(name, None)
        self._has_left_version |= response.get("DeleteMarker", False)

    def abort_uploads_before(self, backup: Backup) -> None:
        """Aborts the cluster's uploads with a lower number. One with the same number may belong to a living run."""
        paginator = self._clients.transfer.get_paginator("list_multipart_uploads")
        with self._explained("clean up unfinished uploads in"):
            responses = paginator.paginate(Bucket=self._bucket, Prefix=self._prefix)
            for upload in [upload for response in responses for upload in response.get("Uploads", ())]:
                other = parse(upload["Key"].removeprefix(self._prefix))
                if other is not None and other.cluster == backup.cluster and other.number < backup.number:
                    with _unless_upload_is_gone():
                        self._clients.transfer.abort_multipart_upload(
                            **self._object(other.name), UploadId=upload["UploadId"]
                        )

    def warnings(self) -> list[str]:
        if not self._keeps_versions():
            return []
        keeps = f"{self.address()} keeps expired backups as old versions"
        try:
            rules = self._clients.probe.get_bucket_lifecycle_configuration(Bucket=self._bucket).get("Rules", ())
        except FAILURES as error:
            if code_of(error) != "NoSuchLifecycleConfiguration":
                return [f"{keeps}, unless a lifecycle rule expires them: allow s3:GetLifecycleConfiguration to check"]
            rules = ()
        if any(_expires_versions(rule, self._prefix) for rule in rules):
            return []
        return [f"{keeps}: add a lifecycle rule that expires noncurrent versions"]

    def close(self) -> None:
        self._connector.close()

    @cached_property
    def _clients(self) -> Clients:
        """The clients of the route on which the bucket can be listed. Raises BackupError.

        An endpoint may have the bucket's name by chance, as a proxy's path or host. So the server's answer decides.
        """
        with self._explained("list"):
            shortened = self._stated.without(self._bucket)
            if shortened is None:
                return self._connect(self._stated)
            try:
                clients = self._connect(shortened)
            except _WRONG_ROUTE as first:
                try:
                    return self._connect(self._stated)
                except FAILURES as second:
                    raise (second if code_of(second) not in ("", "NoSuchKey") else first) from None
            with suppress(*BAD_ANSWERS):  # a key may be confined to the prefix
                self._nested = self._list(clients, self._nested_prefix)
            return clients

    def _connect(self, route: Route) -> Clients:
        """Returns a route's clients, once they have listed the bucket. Raises one of FAILURES."""
        clients = self._connector.clients_for(route)
        with suppress(*BAD_ANSWERS):  # any answer shows that a slow listing is worth the wait
            clients.probe.head_bucket(Bucket=self._bucket)
        try:
            self._list(clients, self._prefix, MaxItems=1)
        except exceptions.ClientError as error:
            if code_of(error) in NEEDS_VIRTUAL_HOST and route.addressing == "auto":
                return self._connect(route._replace(addressing="virtual"))
            raise
        return clients

    def _list(self, clients: Clients, prefix: str, **paging: int) -> dict[str, int]:
        paginator = clients.listing.get_paginator("list_objects_v2")
        sizes: dict[str, int] = {}
        for response in paginator.paginate(Bucket=self._bucket, Prefix=prefix, Delimiter="/", PaginationConfig=paging):
            if _LISTING_FIELDS.isdisjoint(response):  # botocore reads any XML as an empty listing
                raise ResponseParserError("the response is not a bucket listing")
            if response.get("IsTruncated") and not response.get("NextContinuationToken"):  # botocore would just stop
                raise IncompleteListing
            sizes |= {item["Key"].removeprefix(prefix): item["Size"] for item in response.get("Contents", ())}
        return sizes

    def _keeps_versions(self) -> bool:
        """Asks for the bucket's versioning. A key without that right learns of it when it deletes a backup."""
        try:
            return bool(self._clients.probe.get_bucket_versioning(Bucket=self._bucket).get("Status") == "Enabled")
        except FAILURES:
            return self._has_left_version

    def _object(self, name: str) -> dict[str, str]:
        prefix = self._nested_prefix if name in self._nested else self._prefix
        return {"Bucket": self._bucket, "Key": prefix + name}

    def _send_parts(self, upload: dict[str, str], file: Joined, part_bytes: int) -> list[dict[str, object]]:
        parts = []
        for number, part in enumerate(chunks_of(file, part_bytes), 1):
            if number > limits.S3_PARTS_MAX:
                most = f"{limits.S3_PARTS_MAX:,} parts of {part_bytes // limits.MIB} MiB"
                raise BackupError(f"a backup in a bucket must fit in {most}, and this one is larger: use a folder")
            response = self._clients.transfer.upload_part(**upload, PartNumber=number, **_body(part))
            parts.append({"PartNumber": number, "ETag": response["ETag"]})
        return parts

    @contextmanager
    def _explained(self, verb: str, name: str = "") -> Iterator[None]:
        """Turns the library's errors into BackupError."""
        try:
            yield
        except FAILURES as error:
            where = f"{self.address(name)} at {self._stated.endpoint or 'Amazon S3'}"
            kind = Refused if isinstance(error, exceptions.ClientError) else BackupError
            raise kind(f"can't {verb} {where}: {reason_of(error, self._connector.secrets())}") from None


def part_bytes_for(history_bytes: int) -> int:
    """Returns the size of an upload's parts. The total is unknown, so there is room for four times the history."""
    mebibytes = 4 * history_bytes // limits.S3_PARTS_MAX // limits.MIB + 1
    return max(limits.S3_PART_BYTES, mebibytes * limits.MIB)


def _body(data: bytes) -> dict[str, object]:
    digest = hashlib.md5(data, usedforsecurity=False).digest()
    return {"Body": data, "ContentMD5": b64encode(digest).decode()}


def _expires_versions(rule: dict[str, Any], prefix: str) -> bool:
    """Returns whether a lifecycle rule deletes the old versions of all files under a prefix."""
    conditions = dict(rule.get("Filter", {}))
    conditions |= conditions.pop("And", {})
    covers_prefix = prefix.startswith(conditions.pop("Prefix", rule.get("Prefix", "")))
    expiry = rule.get("NoncurrentVersionExpiration")
    expires_all = expiry is not None and not expiry.get("NewerNoncurrentVersions")
    return rule.get("Status") == "Enabled" and covers_prefix and expires_all and not any(conditions.values())


@contextmanager
def _unless_upload_is_gone() -> Iterator[None]:
    try:
        yield
    except exceptions.ClientError as error:
        if code_of(error) != "NoSuchUpload":
            raise
