"""Explains botocore's errors to an operator, with the server's own words and without our secrets."""

from __future__ import annotations

import re
from collections.abc import Iterable
from urllib.parse import quote

from botocore import exceptions
from botocore.parsers import ResponseParserError
from urllib3.exceptions import HTTPError

from riverbus.limits import S3_EXPLANATION_CHARS_MAX
from riverbus.quoting import escaped

BAD_ANSWERS = (exceptions.ClientError, ResponseParserError)
FAILURES = (*BAD_ANSWERS, exceptions.BotoCoreError, HTTPError)
# The codes of Alibaba OSS, Tencent COS and Huawei OBS.
NEEDS_VIRTUAL_HOST = ("SecondLevelDomainForbidden", "PathStyleDomainForbidden", "VirtualHostDomainRequired")

_WRONG_REGION = "backup.region and backup.endpoint must match the bucket"
_REFUSALS = {
    "NoSuchBucket": "the bucket does not exist: create it, or correct backup.to",
    "NoSuchKey": "there is no such backup",
    "NoSuchUpload": "the upload was aborted, by newer backups or by a rule of the bucket",
    "InvalidAccessKeyId": "backup.access_key is unknown to the server, or is temporary and lacks backup.session_token",
    "SignatureDoesNotMatch": "backup.secret_key does not match backup.access_key",
    "ExpiredToken": "the temporary key has expired: renew it and backup.session_token, or use backup.role",
    "InvalidToken": "backup.session_token does not match backup.access_key",
    "AccessDenied": (
        "access is denied: check backup.access_key and backup.secret_key, or the role, and their permissions"
    ),
    "RequestTimeTooSkewed": "this machine's clock is wrong",
    "AuthorizationHeaderMalformed": _WRONG_REGION,
    "PermanentRedirect": _WRONG_REGION,
    **dict.fromkeys(NEEDS_VIRTUAL_HOST, 'backup.addressing must be "virtual"'),
}
_SIGNATURE = re.compile(r"(?<=Signature=)\w+")


class IncompleteListing(exceptions.BotoCoreError):  # type: ignore[misc]
    """A listing that may lack the newest backups."""

    fmt = "the server truncated the listing without a continuation token, so backups may be missing from it"


def code_of(error: Exception) -> str:
    """Returns S3's code for an error, or "" if it has none."""
    return str(error.response.get("Error", {}).get("Code") or "") if isinstance(error, exceptions.ClientError) else ""


def reason_of(error: Exception, secrets: Iterable[str]) -> str:
    """Explains one of FAILURES in a printable line."""
    match error:
        case exceptions.ClientError():
            message = error.response.get("Error", {}).get("Message")
            said = ": ".join(filter(None, (code_of(error), message)))
            return f"{_advice_for(error)} ({_plain(said, secrets)})"
        case exceptions.NoCredentialsError():
            return "backup.role is set, but this machine or container has no role"
        case exceptions.CredentialRetrievalError():  # its text may quote keys that we don't know
            return f"the keys of backup.role can't be fetched from {error.kwargs['provider']}"
        case exceptions.ConnectTimeoutError() | exceptions.ReadTimeoutError():
            return "the request timed out"
        case exceptions.SSLError():
            return f"TLS failed: {error.kwargs['error']}"
        case exceptions.ConnectionError():
            return "cannot connect: check backup.endpoint"
        case exceptions.ParamValidationError():
            return "the destination must be s3://BUCKET/PREFIX, with a valid bucket name"
        case exceptions.InvalidRegionError() | exceptions.ProfileNotFound() | exceptions.PartialCredentialsError():
            return _plain(str(error), secrets)
        case IncompleteListing():
            return str(error)
        case ResponseParserError():
            return "the server's response is not valid S3: check backup.endpoint and backup.addressing"
    return f"the connection failed ({type(error).__name__})"


def _advice_for(error: exceptions.ClientError) -> str:
    if (error.operation_name, code_of(error)) == ("ListObjectsV2", "NoSuchKey"):
        return "backup.endpoint seems to include a bucket name: remove the name, and put it in backup.to"
    return _REFUSALS.get(code_of(error), "the request was refused")


def _plain(text: str, secrets: Iterable[str]) -> str:
    """Masks the secrets in a server's text, and then makes it one short line."""
    for secret in sorted(filter(None, secrets), key=len, reverse=True):
        text = text.replace(secret, "***").replace(quote(secret, safe="", errors="replace"), "***")
    line = escaped(" ".join(_SIGNATURE.sub("***", text).split()))
    return line if len(line) <= S3_EXPLANATION_CHARS_MAX else f"{line[:S3_EXPLANATION_CHARS_MAX]}..."
