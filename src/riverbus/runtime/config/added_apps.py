"""The settings of an added app: the fields of [[app]] that an operator has stated, stored as a JSON object.

Everything here goes by `AppSection`, so a new field needs no line. What is not stated has the default of the release
that reads it. A field of a later release is ignored, and is kept when other fields change.

The exception is `client_events`, which was on by default until 0.9. It is on if the stored settings omit it, so it is
always stored for a new app. Nodes of all releases then agree on its value.

No error quotes a secret or a webhook's URL.
"""

from __future__ import annotations

import hmac
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from typing import Any
from urllib.parse import urlsplit

import msgspec
from pydantic import BaseModel, HttpUrl, SecretStr, ValidationError

from riverbus import limits
from riverbus.core.access.apps import generated_prefix, prefix_of
from riverbus.messages.credentials import trim_secret
from riverbus.messages.pusher import App
from riverbus.quoting import echoed
from riverbus.runtime.config.apps import BUILT_IN, SECRET_LENGTH_MIN, AppSection, contradictions
from riverbus.runtime.config.complaints import complaint
from riverbus.runtime.config.fields import format_of

Fields = dict[str, Any]
FIELDS = tuple(AppSection.model_fields)
SECRETS = tuple(name for name, it in AppSection.model_fields.items() if it.annotation in (SecretStr, SecretStr | None))
_HIDDEN = "***"

fields_of = msgspec.json.Decoder(Fields).decode  # raises ValueError


class BadSettings(ValueError):
    """An app's settings are invalid. The exception has an argument for each problem."""

    def __str__(self) -> str:
        return "; ".join(self.args)


def read_app(settings: bytes) -> App:
    """Decodes an added app from its stored settings. Raises ValueError."""
    return section_of(fields_of(settings)).app()


def section_of(fields: Mapping[str, Any], new: Collection[str] = ()) -> AppSection:
    """Reads stored fields, and checks the `new` ones among them as strictly as a file's. Raises BadSettings."""
    known = {"client_events": True} | {name: value for name, value in fields.items() if name in FIELDS}
    try:
        return AppSection.model_validate(known, context=known.keys() - new)
    except ValidationError as error:
        found = error.errors(include_url=False)
    except RecursionError:
        raise BadSettings(
            "the settings must be plain values, lists and tables, got a list that is nested too deeply"
        ) from None
    raise BadSettings(*(f"{'.'.join(map(str, it['loc']))}: {complaint(it, AppSection)}" for it in found))


def changed(stored: Mapping[str, Any], changes: Mapping[str, Any]) -> bytes:
    """Applies changes to an app's stored fields, and returns the settings to store.

    None gives a field its default, which for `prefix` is the one that the app has. Raises BadSettings.
    """
    if stored:
        prefix = stored.get("prefix") or prefix_of(stored["id"])
        if changes.get("prefix") not in (None, prefix):
            raise BadSettings(f"prefix: must stay {prefix!r}: for a new prefix, add another app")
        changes = {name: value for name, value in changes.items() if name != "prefix"}
    fields = {name: value for name, value in {**stored, **changes}.items() if value is not None}
    if not stored or "client_events" in changes:
        fields.setdefault("client_events", False)
    section = section_of(fields, new=changes)
    stated = {name: value for name, value in _written(section, is_stored=True).items() if name in fields}
    if "webhooks" in stated:
        _keep_hidden(stated["webhooks"], stored)
    try:
        settings = msgspec.json.encode(fields | stated, order="sorted")
        for_gateways = msgspec.msgpack.encode(read_app(settings))
    except OverflowError, UnicodeError:
        raise BadSettings("numbers in the settings must fit in 64 bits, and texts must be valid Unicode") from None
    problems = list(_problems(section))
    size = max(len(settings), len(for_gateways))
    if size > limits.APP_BYTES_MAX:
        problems.append(f"an app's settings must have at most {limits.APP_BYTES_MAX} bytes in all, got {size}")
    if problems:
        raise BadSettings(*problems)
    return settings


def shown(section: AppSection) -> Fields:
    """All fields but the secrets, in a form that `changed` takes."""
    app = section.app()
    prefixes = {"prefix": app.prefix.decode(), "stream_prefix": app.stream_prefix.decode()}
    fields: Fields = _written(section, is_stored=False) | prefixes
    masks = Counter(each["url"] for each in fields["webhooks"])
    for each, webhook in zip(fields["webhooks"], section.webhooks, strict=True):
        if masks[each["url"]] > 1 and _is_masked(each["url"]):
            each["url"] = _tagged(str(webhook.url), section.secret.get_secret_value())
    return fields


def secret_id(section: AppSection) -> str:
    """Identifies an app's current secret without revealing it."""
    return _digest("secret_id", section.secret.get_secret_value())


def _problems(section: AppSection) -> Iterator[str]:
    """Yields what is wrong with an added app's secrets, key and prefixes.

    Any node or edge may face a network one day, so an added app must always pass the checks of exposure.
    """
    app = section.app()
    prefix, generated, plain = app.prefix.decode(), generated_prefix(app.id), prefix_of(app.id)
    for name in SECRETS:
        secret = getattr(section, name)
        if secret is not None and len(trim_secret(secret.get_secret_value())) < SECRET_LENGTH_MIN:
            yield f"{name}: must have {SECRET_LENGTH_MIN} characters or more"
    if app.key == BUILT_IN.key:
        yield "key: must differ from the built-in app's, whose clients would connect to this app"
    if prefix not in (generated, plain):
        yield f"prefix: must be {generated!r} or {plain!r} for an added app, got {echoed(section.prefix)}"
    elif not app.stream_prefix.startswith(app.prefix):
        yield f"stream_prefix: must begin with {prefix!r} for an added app, got {echoed(section.stream_prefix)}"
    elif contradictions((section,)):
        yield f"id: must not begin with the prefix of reserved channels, got {echoed(section.id)}"


def _written(section: BaseModel, is_stored: bool) -> Fields:
    """A section as an operator writes it: its stated fields to store it, or all but the secrets to show it."""
    found = {}
    for name, field in type(section).model_fields.items():
        if name in section.model_fields_set if is_stored else name not in SECRETS:
            value, format_ = getattr(section, name), format_of(field)
            found[name] = _plain(value, is_stored) if format_ is None or value is None else format_(value)
    return found


def _plain(value: object, is_stored: bool) -> object:
    match value:
        case tuple():
            return [_plain(each, is_stored) for each in value]
        case BaseModel():
            return _written(value, is_stored)
        case SecretStr():
            return value.get_secret_value()
        case HttpUrl():
            return str(value) if is_stored else _masked(str(value))
    return value


def _masked(url: str) -> str:
    """A URL without its login and its parameters, which may be secret."""
    parts = urlsplit(url)
    _, at, host = parts.netloc.rpartition("@")
    return f"{parts.scheme}://{at and _HIDDEN}{at}{host}{parts.path}{parts.query and f'?{_HIDDEN}'}"


def _tagged(url: str, secret: str) -> str:
    """A masked URL with a fragment that distinguishes it from others with the same mask, as in `/hook?***#1f0c52ab`."""
    return f"{_masked(url)}#{_digest(url, secret)}"


def _digest(text: str, secret: str) -> str:
    """The digest needs the app's secret, so that nobody can guess the text from it."""
    return hmac.digest(secret.encode(), text.encode(), "sha256")[:4].hex()


def _is_masked(url: str) -> bool:
    parts = urlsplit(url)
    return _HIDDEN in (parts.username, parts.query)


def _keep_hidden(webhooks: list[Fields], stored: Mapping[str, Any]) -> None:
    """Replaces each webhook URL that is given in its masked form with the full stored URL. Raises BadSettings."""
    for at, webhook in enumerate(webhooks):
        if _is_masked(url := webhook["url"]):
            known = [each["url"] for each in stored.get("webhooks", [])]
            meant = {each for each in known if url in (each, _masked(each), _tagged(each, stored["secret"]))}
            if len(meant) != 1:
                raise BadSettings(f"webhooks.{at}.url: write it in full, without {_HIDDEN}")
            [webhook["url"]] = meant
