"""Makes botocore's clients for a bucket: their keys, their timeouts, and the form of their URLs.

Only with `backup.role` does botocore search for keys itself. Without it, no metadata service is ever asked.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from functools import cache
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from botocore.config import Config
from botocore.exceptions import ClientError, NoCredentialsError
from botocore.session import Session

from riverbus import limits
from riverbus.backups.s3_errors import FAILURES
from riverbus.backups.settings import BackupError, Settings

_NO_AWS_FILES = {
    "profile": (None, None, None, None),
    "config_file": (None, None, os.devnull, None),
    "credentials_file": (None, None, os.devnull, None),
}
_HOST_LABEL = re.compile(r"[a-z0-9][a-z0-9-]{1,61}[a-z0-9]")  # botocore puts no other bucket into a host name


class Route(NamedTuple):
    endpoint: str
    addressing: str

    def without(self, bucket: str) -> Route | None:
        """Returns the route on which this endpoint is the bucket's own URL, if it seems so. It asks the same host."""
        url = urlsplit(self.endpoint)
        parent, _, last = url.path.rstrip("/").rpartition("/")
        if last and last == bucket:
            return Route(url._replace(path=parent).geturl(), "path")
        label, _, domain = url.netloc.partition(".")
        if domain and label.lower() == bucket and _HOST_LABEL.fullmatch(bucket):
            return Route(url._replace(netloc=domain).geturl(), "virtual")
        return None


class Clients(NamedTuple):
    """The clients of one route, which differ in how long they wait."""

    probe: Any
    listing: Any
    transfer: Any


class Connector:
    def __init__(self, settings: Settings) -> None:
        _check(settings)
        self._settings = settings
        self._session = Session() if settings.role else _keyless_session()
        self._role: Any = None  # botocore's credentials, which renew themselves
        self._opened: list[Any] = []

    def clients_for(self, route: Route) -> Clients:
        """Makes the clients of a route. Raises one of FAILURES."""
        if self._settings.role:
            self._role = self._session.get_credentials()
            if self._role is None:
                raise NoCredentialsError
        return Clients(
            self._client(route, limits.S3_PROBE_TIMEOUT_S, limits.S3_PROBE_ATTEMPTS),
            self._client(route, limits.S3_LIST_TIMEOUT_S, limits.S3_LIST_ATTEMPTS),
            self._client(route, limits.S3_TIMEOUT_S, limits.S3_ATTEMPTS),
        )

    def secrets(self) -> list[str]:
        """Returns the keys that a server might quote."""
        if self._role is not None:
            with suppress(*FAILURES):
                keys = self._role.get_frozen_credentials()
                return [keys.access_key, keys.secret_key, keys.token or ""]
        return [self._settings.access_key, self._settings.secret_key, self._settings.session_token]

    def close(self) -> None:
        for client in self._opened:
            client.close()

    def _client(self, route: Route, timeout_s: float, attempts: int) -> Any:
        settings = self._settings
        config = Config(
            connect_timeout=timeout_s,
            read_timeout=timeout_s,
            retries={"mode": "standard", "total_max_attempts": attempts},
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
            defaults_mode="standard",  # "auto", which a variable could choose, asks the metadata service
            ignore_configured_endpoint_urls=True,
            s3={"addressing_style": route.addressing},
        )
        region_of_role = self._session.get_config_variable("region") if settings.role else None
        client = self._session.create_client(
            "s3",
            region_name=settings.region or region_of_role or "us-east-1",
            endpoint_url=route.endpoint or None,
            aws_access_key_id=settings.access_key or None,
            aws_secret_access_key=settings.secret_key or None,
            aws_session_token=settings.session_token or None,
            config=config,
        )
        client.meta.events.register_first("needs-retry.s3.HeadBucket", _refuse_redirect)
        self._opened.append(client)
        return client


def _check(settings: Settings) -> None:
    has_key = settings.access_key and settings.secret_key
    if not (has_key or settings.role):
        raise BackupError("backup.access_key and backup.secret_key must be set for a bucket, or backup.role")
    endpoint = urlsplit(settings.endpoint)
    is_plain_url = endpoint.scheme in ("http", "https") and "@" not in settings.endpoint
    if settings.endpoint and not is_plain_url:
        raise BackupError("backup.endpoint must begin with https:// or http://, and must not contain a password")


@cache
def _keyless_session() -> Session:
    """Returns the one session, which holds S3's parsed description and no keys."""
    return Session(_NO_AWS_FILES)


def _refuse_redirect(response: tuple[Any, Any] | None, **_: object) -> None:
    """Ends a redirected HEAD. After a proxy's redirect, botocore would ask for the region by HEAD without end."""
    if response is not None:
        answer, parsed = response
        if 300 <= answer.status_code < 400:
            raise ClientError(parsed, "HeadBucket")
