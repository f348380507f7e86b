"""The operations that add, change, remove and show apps. operating.py lists them.

A change reads the app after a read index, and is written only if nobody has changed the app since. Otherwise it begins
again. So two operators lose neither change, and every stored app has passed `AppSection` as a whole. A new app is
answered once all nodes and gateways in reach serve it. Any other change may take access away, so it succeeds only if no
process can still serve clients without it.

Every change that states its values can be repeated: if the app is already as it asks, it succeeds.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TypeVar, cast

import msgspec

from riverbus import limits
from riverbus.commands import AppRemove, AppSet
from riverbus.core.access.apps import AppRow, AppTable, generated_prefix
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.feeds.apps import APPS_IN_FORCE, InForce
from riverbus.core.model.app_usage import DELIVERIES, PUBLISHED, REFUSALS, STORED, parts_of
from riverbus.core.model.counters import Totals
from riverbus.core.model.rules import COMMANDED, CONFIGURED
from riverbus.core.model.status import summed
from riverbus.core.model.tenants import OUTSIDE
from riverbus.core.observe.health import with_stored
from riverbus.core.ports.writes import submit_one
from riverbus.features import GENERATED_PREFIXES
from riverbus.messages import ErrorReply, OutcomeUnknown
from riverbus.messages.pusher import decode_json
from riverbus.messages.tokens import Rights, issue
from riverbus.runtime.admin.answers import (
    AppAnswer,
    AppChange,
    AppRemoval,
    AppsAnswer,
    AppSettings,
    AppSummary,
    TenantUsage,
)
from riverbus.runtime.admin.refusal import Refusal, refusing
from riverbus.runtime.config import added_apps
from riverbus.runtime.config.added_apps import BadSettings, Fields, fields_of
from riverbus.runtime.config.apps import BUILT_IN, AppSection, new_id, new_key, new_secret

if TYPE_CHECKING:
    from riverbus.core.engine import Engine
    from riverbus.runtime.admin_node import AdminNode

Given = Mapping[str, Any]
T = TypeVar("T")
ADD_FIELDS = added_apps.FIELDS
SET_FIELDS = (*ADD_FIELDS, "rotate", "drop_old_secret", "keep_old_secret", "expected")
FIELDS_WITH_DEFAULTS = tuple(name for name, field in AppSection.model_fields.items() if not field.is_required())
TOKEN_FIELDS = ("rights", "user", "info", "ttl_s")
BUILT_IN_SOURCE = "built-in"
_POLL_S = 0.02  # the first pause while a change spreads. Each further one is twice as long


class _TokenRequest(msgspec.Struct):
    rights: Rights = Rights()
    user: str | int | None = None
    info: Any = None
    ttl_s: float = 3600


_token_requests = msgspec.json.Decoder(_TokenRequest)


# --- reading ----------------------------------------------------------------------------------------------------------


async def list_apps(node: AdminNode, given: Given) -> AppsAnswer:
    engine = await _current(node)
    figures, uncounted = await _figures(node, {})
    with_stored(engine, figures)
    configured, rows = {section.id: section for section in node.config.app}, engine.view.apps.present
    found = []
    for app in engine.pusher.by_id.values():
        source, name = _source_of(node, app.id), ""
        if source != BUILT_IN_SOURCE:
            name = fields_of(rows[app.id].settings).get("name", "") if source == COMMANDED else configured[app.id].name
        own = figures.get(app.id, {})
        about = {"id": app.id, "key": app.key, "name": name, "source": source, "enabled": app.is_enabled}
        found.append(cast("AppSummary", {**about, "connections": own.get("connected", 0), **_usage_of(own)}))
    return AppsAnswer(apps=found, outside=_usage_of(figures.get(OUTSIDE, {})), uncounted=uncounted)


def _usage_of(figures: Mapping[str, int]) -> TenantUsage:
    return TenantUsage(
        published=figures.get(PUBLISHED, 0),
        deliveries=figures.get(DELIVERIES, 0),
        stored_bytes={"memory": 0, "disk": 0} | parts_of(figures, STORED),
        refusals=parts_of(figures, REFUSALS),
    )


async def show_app(node: AdminNode, given: Given) -> AppAnswer:
    engine, app_id = await _current(node), given["app"]
    if (source := _source_of(node, app_id)) == COMMANDED:
        with _checked():
            section = added_apps.section_of(fields_of(_row_of(engine, app_id).settings))
    elif source == CONFIGURED:
        section = next(each for each in node.config.app if each.id == app_id)
    else:
        fields = {"id": app_id, "key": BUILT_IN.key, "secret": BUILT_IN.secret, "prefix": ""}
        section = added_apps.section_of(
            fields | {"client_events": BUILT_IN.has_client_events, "open_history": BUILT_IN.open_history}
        )
    figures, uncounted = await _figures(node, {"app": app_id})
    connections = figures.get(app_id, {}).get("connected", 0)
    return AppAnswer(**_about(node, section, source), connections=connections, uncounted=uncounted)


async def make_token(node: AdminNode, given: Given) -> object:
    """Signs a token of an app for `riverbus token`, because only nodes know the secret of an added app."""
    engine = await _current(node)
    if (app := engine.pusher.by_id.get(given["app"])) is None:
        raise _no_app(engine, given["app"])
    if not app.is_local and len(app.secret.encode()) < limits.TOKEN_SECRET_BYTES_MIN:
        raise Refusal(
            f"the app's secret must have at least {limits.TOKEN_SECRET_BYTES_MIN} bytes to sign tokens, "
            f"got {len(app.secret.encode())}"
        )
    with refusing():
        asked = decode_json(_token_requests, msgspec.json.encode(given))
        return {"token": issue(app.secret, asked.rights, asked.user, asked.info, time.time(), asked.ttl_s)}


# --- changing ---------------------------------------------------------------------------------------------------------


async def add_app(node: AdminNode, given: Given) -> AppChange:
    engine = await _current(node)
    with _checked():
        fields = {"id": new_id(), "key": new_key(), "secret": new_secret(), **given}
        if fields.get("prefix") is None and engine.view.level >= GENERATED_PREFIXES:  # 0.9 could not change such an app
            fields["prefix"] = generated_prefix(fields["id"])
        settings = added_apps.changed({}, fields)
    section = added_apps.section_of(fields_of(settings))
    await _check_configurations(node, section)
    unknown = (
        f"app {section.id} may have been added, or may still be: see `riverbus app show {section.id}`. It is safe to "
        "repeat a request that states id, key and secret. Otherwise give that app a secret, or remove it"
    )
    try:
        await _write(node, AppSet(section.id, section.key, 0, settings), unknown)
    except Refusal as refusal:
        row = engine.view.apps.present.get(section.id)
        if refusal.status != 409 or row is None or row.settings != settings:  # else the request is repeated
            raise
    return _changed(node, section, await _spread(node), has_secret=True)


async def set_app(node: AdminNode, given: Given) -> AppChange:
    app_id, changes = given["app"], {name: value for name, value in given.items() if name in ADD_FIELDS}
    rotates, drops = _flag(given, "rotate"), _flag(given, "drop_old_secret")
    keeps, expected = _flag(given, "keep_old_secret"), given.get("expected", {})
    if keeps and (drops or not rotates):
        raise Refusal("keep_old_secret must come with rotate, and without drop_old_secret", status=400)
    if not isinstance(expected, dict):
        raise Refusal(f"expected: must be an object with settings, got {type(expected).__name__}", status=400)
    if (rotates or drops) and changes.pop("old_secret", None) is not None:
        raise Refusal("old_secret must come without rotate and drop_old_secret", status=400)
    if rotates and changes.get("secret") is None:
        changes["secret"] = new_secret()
    engine, until = await _current(node), node.loop.time() + limits.CHANGE_DEADLINE_S
    if _source_of(node, app_id) != COMMANDED:
        raise _not_added(node, app_id)
    unknown = (
        f"app {app_id} may have been changed, or may still be. It is safe to repeat a request that states its values. "
        "If a rotation has made a secret that you did not get, the earlier one still works: set a secret of your own"
    )
    while True:
        row = _row_of(engine, app_id)
        stored = fields_of(row.settings)
        for name in ("id", "key"):
            if str(changes.get(name, stored[name])) != stored[name]:
                raise Refusal(f"{name}: must stay as it is: for a new id or key, add another app", status=400)
        with _checked():
            settings = added_apps.changed(stored, changes | _old_secret(stored, changes, rotates, drops, keeps))
            if settings == row.settings:
                break
            _check_unchanged(stored, expected)
        if await _write(node, AppSet(row.id, row.key, row.version, settings), unknown):
            break
        if node.loop.time() >= until:
            raise Refusal(f"nothing was changed: others keep changing app {app_id}. Try again")
    only_adds_secret = rotates and not drops and not keeps and changes.keys() == {"secret"}
    if not only_adds_secret:
        await _confirm(
            node,
            app_id,
            ". The rotation has made a secret that you did not get, so set one of your own" if rotates else "",
        )
    unconfirmed = await _spread(node) if only_adds_secret else []
    return _changed(node, added_apps.section_of(fields_of(settings)), unconfirmed, has_secret=rotates)


async def remove_app(node: AdminNode, given: Given) -> AppRemoval:
    """Removes an added app. If the configuration has taken the app over, it loses its row, and the request fails."""
    engine, app_id = await _current(node), given["app"]
    if app_id not in engine.view.apps.rows:
        raise _no_app(engine, app_id) if _source_of(node, app_id) == COMMANDED else _not_added(node, app_id)
    if app_id in engine.view.apps.present:
        await _write(node, AppRemove(app_id), f"app {app_id} may have been removed: it is safe to repeat this")
    elif _source_of(node, app_id) == CONFIGURED:
        raise _not_added(node, app_id)
    await _confirm(node, app_id)
    return AppRemoval(id=app_id, unconfirmed=[])


def _check_unchanged(stored: Fields, expected: Fields) -> None:
    """Raises Refusal if the secret or a setting no longer has the value on which the caller has based a change."""
    section = added_apps.section_of(stored)
    if "secret_id" in expected and expected["secret_id"] != added_apps.secret_id(section):
        raise Refusal(
            "the secret was replaced by someone else meanwhile, so nothing was changed: check which secret your "
            "backends have, then load the app again"
        )
    current = added_apps.shown(section)
    if names := [name for name, value in current.items() if expected.get(name, value) != value]:
        problem = "was changed by someone else meanwhile, so nothing was saved: repeat your change on the new value"
        raise Refusal(*[f"{name}: {problem}" for name in names])


def _old_secret(stored: Fields, changes: Fields, rotates: bool, drops: bool, keeps: bool) -> Fields:
    if not rotates:
        return {"old_secret": None} if drops else {}
    if changes["secret"] == stored["secret"]:  # the request is repeated
        return {}
    if "old_secret" in stored and not drops:
        if keeps:
            return {}
        raise Refusal(
            "the old secret of the last rotation still works: drop it, once no backend uses it. If the new secret is "
            "lost, rotate again with --keep-old-secret"
        )
    return {"old_secret": stored["secret"]}


def _flag(given: Given, name: str) -> bool:
    if not isinstance(value := given.get(name, False), bool):
        raise Refusal(f"{name}: must be true or false, got {type(value).__name__}", status=400)
    return value


async def _write(node: AdminNode, command: AppSet | AppRemove, unknown: str) -> bool:
    """Submits a change of an app, and waits until this node has applied it.

    Returns False if the app's row has changed meanwhile. `unknown` is the refusal's text if the outcome is unknown.
    Raises Refusal, BusError.
    """
    try:
        reply = await node.turn.call(submit_one, node.engine, USERS_SHARD, command)
    except OutcomeUnknown:
        raise Refusal(unknown, status=503) from None
    if isinstance(reply, ErrorReply):
        raise Refusal(reply.text.removeprefix("ERR "))
    return bool(reply)


async def _check_configurations(node: AdminNode, section: AppSection) -> None:
    """Raises Refusal if a new app shares a name with an app in the configuration of any node in reach."""
    table = AppTable()
    table.put(section.id, section.key, b"")
    found, _ = await _ask(node, APPS_IN_FORCE, {"configured": "1"}, InForce)
    for name, report in found.items():
        for names in report.configured:
            if table.collision(names):
                raise Refusal(
                    f"the configuration of node {name} has app {names.id}, with the prefix {names.prefix!r}: a new app "
                    "needs an id and a key of its own, and a prefix that begins like none of that app's"
                )


async def _confirm(node: AdminNode, app_id: str, advice: str = "") -> None:
    """Waits until an app's changes are in force in every process. Raises Refusal if a configuration overrides them."""
    engine = node.ready_engine()
    await node.turn.call(engine.registry.confirmations.confirm)
    found, _ = await _ask(node, APPS_IN_FORCE, {"configured": "1"}, InForce)
    for name, report in found.items():
        if any(names.id == app_id and engine.view.apps.has_same(names) for names in report.configured):
            raise Refusal(
                f"the change is stored, but node {name} still serves app {app_id} from its configuration: change the "
                f"app there too, and run `riverbus config reload`{advice}"
            )


async def _spread(node: AdminNode) -> list[str]:
    """Waits until all processes in reach follow this node's table. Returns those that have not confirmed it."""
    version, pause_s, until = node.ready_engine().view.apps.version, _POLL_S, node.loop.time() + limits.APP_SPREAD_S
    while True:
        found, silent = await _ask(node, APPS_IN_FORCE, {}, InForce)
        behind = [name for name, each in found.items() if each.version < version]
        behind += [f"{name}/{gateway}" for name, each in found.items() for gateway in each.behind]
        if not behind or node.loop.time() >= until:
            return sorted({*behind, *silent})
        await asyncio.sleep(pause_s)
        pause_s *= 2


# --- what they share --------------------------------------------------------------------------------------------------


async def _current(node: AdminNode) -> Engine:
    """Returns the engine, once it knows all changes of apps that were answered before. Raises BusError."""
    engine = node.serving_engine()
    await node.turn.call(engine.pusher.catch_up)
    return engine


@contextmanager
def _checked() -> Iterator[None]:
    try:
        yield
    except BadSettings as error:
        raise Refusal(*error.args, status=400) from None


def _source_of(node: AdminNode, app_id: str) -> str:
    """Returns whether an app is built in, configured or added. An unknown app counts as added (COMMANDED)."""
    pusher = node.ready_engine().pusher
    if (app := pusher.by_id.get(app_id)) is None or app not in pusher.added.configured:
        return COMMANDED
    return BUILT_IN_SOURCE if app.is_local else CONFIGURED


def _row_of(engine: Engine, app_id: str) -> AppRow:
    if (row := engine.view.apps.present.get(app_id)) is None:
        raise _no_app(engine, app_id)
    return row


def _no_app(engine: Engine, app_id: str) -> Refusal:
    is_removed = app_id in engine.view.apps.rows
    return Refusal(
        f"app {app_id} was removed: see `riverbus app list`"
        if is_removed
        else f"there is no app {app_id[:64]}: see `riverbus app list`, or run `riverbus app add`",
        status=404,
    )


def _not_added(node: AdminNode, app_id: str) -> Refusal:
    if _source_of(node, app_id) == BUILT_IN_SOURCE:
        return Refusal("the built-in app can't be changed: add an app of your own")
    return Refusal(f"app {app_id} is in this node's configuration: change it there, and run `riverbus config reload`")


def _changed(node: AdminNode, section: AppSection, unconfirmed: list[str], has_secret: bool) -> AppChange:
    answer = cast("AppChange", {**_about(node, section, COMMANDED), "unconfirmed": unconfirmed})
    if has_secret:
        answer["secret"] = section.secret.get_secret_value()
    return answer


def _about(node: AdminNode, section: AppSection, source: str) -> AppSettings:
    return {
        "id": section.id,
        "key": section.key,
        "name": section.name,
        "source": source,
        "enabled": section.enabled,
        "has_old_secret": section.old_secret is not None,
        "secret_id": added_apps.secret_id(section),
        "settings": added_apps.shown(section),
        "http": _http_of(node),
        "streams": f"{_http_of(node)}/streams/{section.key}",
    }


def _http_of(node: AdminNode) -> str:
    """Returns the URL for browsers and backends: the public one, or else this node's, as far as it knows that."""
    http, engine = node.config.http, node.ready_engine()
    if http.public_url is not None:
        return http.public_url
    own, nodes, *_ = engine.topology()
    host = next((each.host for each in nodes if each.node == own and each.host), "localhost")
    address = http.listen._replace(host=host) if http.listen.is_everywhere else http.listen
    return f"{'https' if http.tls.is_on else 'http'}://{address}"


async def _figures(node: AdminNode, given: Mapping[str, str]) -> tuple[Totals, list[str]]:
    """Returns each tenant's connections and counters in the cluster, and the nodes and gateways that gave none."""
    found, silent = await _ask(node, "apps", given, Totals)
    total: Totals = {}
    for apps in found.values():
        total |= {app_id: summed(total.get(app_id, {}), figures) for app_id, figures in apps.items()}
    return total, silent


async def _ask(
    node: AdminNode, report_name: str, given: Mapping[str, str], kind: type[T]
) -> tuple[dict[str, T], list[str]]:
    found: Any = await node.about(report_name, given)
    return {name: msgspec.json.decode(each, type=kind) for name, each in found["nodes"].items()}, list(found["silent"])
