"""Removes secrets from text that appears in logs.

Riverbus never deliberately records a secret, a signature or a token. However, clients and webhooks control some of the
text in a log record, and may include a secret by mistake.

Each secret is replaced by the same number of asterisks. The length of the text does not change, so truncating it after
redaction cuts at the same place as before.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Iterable
from urllib.parse import parse_qsl, unquote, urlsplit

from riverbus.messages.pusher import App

_SECRET_LENGTH_MIN = 8  # a shorter one may be an ordinary word, and stars in its place would give it away
_TOKEN = re.compile(r"(?<![\w-])eyJ[\w-]+\.[\w-]+\.[\w-]*")
_SHARED_SECRET = re.compile(r'(?<=shared_secret)(\\*"\s*:\s*\\*")([^"]*)')
_SIGNATURE = re.compile("[0-9a-fA-F]{64,}")


def redacted(text: str, app: App | None) -> str:
    """Returns the text without the app's secrets, tokens, and the keys of encrypted channels."""
    for secret in () if app is None else app.secrets:
        if len(secret) >= _SECRET_LENGTH_MIN:
            text = text.replace(secret, "*" * len(secret))
    return _SHARED_SECRET.sub(lambda found: found[1] + "*" * len(found[2]), _TOKEN.sub(_stars, text))


def redacted_path(path: str, secrets: Iterable[str]) -> str:
    """Returns a request's path with stars for these secrets.

    A client of no app may have sent some app's secret in place of its key.
    """
    for secret in secrets:
        if secret in path and (len(secret) >= _SECRET_LENGTH_MIN or f"/{secret}/" in f"{path}/"):
            path = path.replace(secret, "*" * len(secret))
    return path


def redacted_answer(text: str, app: App, url: str) -> str:
    """Returns a webhook's answer with stars for secrets and signatures.

    A report of an error may quote the request, and the signature that it expected.
    """
    for secret in sorted(filter(None, _secrets_in(url)), key=len, reverse=True):
        pattern = re.escape(secret) if len(secret) >= _SECRET_LENGTH_MIN else rf"(?<!\w){re.escape(secret)}(?!\w)"
        text = re.sub(pattern, _stars, text)
    return _SIGNATURE.sub(_stars, redacted(text, app))


def _secrets_in(url: str) -> Iterable[str]:
    try:
        parts = urlsplit(url)
    except ValueError:
        return (url,)
    user, password = parts.username or "", parts.password or ""
    basic = b64encode(unquote(f"{user}:{password}").encode()).decode() if user or password else ""
    written = [each.partition("=")[2] for each in parts.query.split("&")]
    return password, unquote(password), basic, parts.query, *written, *[value for _, value in parse_qsl(parts.query)]


def _stars(found: re.Match[str]) -> str:
    return "*" * len(found[0])


def redacted_url(url: str) -> str:
    """Returns a webhook's URL as a log may show it: without a password and parameters, which may be secret."""
    scheme, _, rest = url.partition("?")[0].partition("://")
    host, slash, path = rest.partition("/")
    return f"{scheme}://{host.rpartition('@')[2]}{slash}{path}"
