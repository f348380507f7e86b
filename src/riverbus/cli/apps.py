"""`riverbus app add`, `set`, `show`, `list` and `remove`.

The node knows the fields, and checks them. New ids, keys and secrets are made here, so that a request has no second
effect when it is repeated at another node.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, TypeVar
from urllib.parse import quote, urlsplit

import msgspec
import typer

from riverbus.cli import output
from riverbus.cli.admin_client import Cluster, with_cluster
from riverbus.cli.options import Json, required, secret_from_environment, secret_in
from riverbus.messages import OUTSIDE_LABEL
from riverbus.messages.credentials import trim_secret
from riverbus.quoting import echoed
from riverbus.runtime.admin.answers import AppAnswer, AppChange, AppRemoval, AppsAnswer, TenantUsage
from riverbus.units import rounded_bytes

T = TypeVar("T")
_FIGURES = ("published", "delivered", "stored", "refused")  # columns of `app list`
app_commands = typer.Typer(
    help="Manage and debug apps. An app is a set of credentials and channels for browsers and their backend.",
    no_args_is_help=True,
)

AppId = Annotated[str, typer.Argument(metavar="ID", help="ID of the app.")]
Fields = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[FIELD=VALUE]...",
        help="App settings, named as in the configuration file, such as name=Shop or "
        "origins=https://a.example,https://b.example. `riverbus app show` lists them. An empty value selects the "
        "default.",
    ),
]
SecretFile = Annotated[
    Path | None, typer.Option(allow_dash=True, help="Read the app's secret from this file. Use - for standard input.")
]
SecretVariable = Annotated[
    str | None, typer.Option(metavar="NAME", help="Read the app's secret from this environment variable.")
]


def path_of(app_id: str) -> str:
    """The app's path in the admin API. Ends the command if no app can have this id."""
    if not app_id.strip(".") or "/" in app_id:
        output.fail(f"the app's id must be one that `riverbus app list` shows, got {echoed(app_id)}", code=output.USAGE)
    return f"/api/apps/{quote(app_id, errors='replace')}"


@app_commands.command()
@with_cluster
def add(
    cluster: Cluster,
    fields: Fields = None,
    secret_file: SecretFile = None,
    secret_variable: SecretVariable = None,
    laravel: Annotated[bool, typer.Option("--laravel", help="Print the settings for Laravel's .env.")] = False,
    as_json: Json = False,
) -> None:
    """Add an app, and print its ID, key and secret. Any of the three that you omit is generated."""
    from riverbus.runtime.config.apps import new_id, new_key, new_secret

    stated = {name: value for name, value in _given(fields, secret_file, secret_variable).items() if value is not None}
    given = {"id": new_id(), "key": new_key(), "secret": new_secret(), **stated}
    unknown = (
        f"if app {given['id']} was added all the same, `riverbus app list` has it: rotate its secret, or remove it"
    )
    added = _change(cluster, "/api/apps", AppChange, given, unknown)
    if as_json:
        output.print_json(added)
        return
    output.say(f"Added {_title(added)}. Its secret is shown only now. Settings for a backend:", "")
    output.say(*(_laravel_settings(added) if laravel else _backend_settings(added, "PUSHER")))
    if "streams" in added:
        output.say(f"RIVERBUS_STREAMS_URL={added['streams']}")
    if output.is_terminal() and not laravel:  # programs expect each value once
        output.say("", "Or for Laravel's .env:", "", *_laravel_settings(added))


@app_commands.command("set")
@with_cluster
def set_(
    cluster: Cluster,
    app_id: AppId,
    fields: Fields = None,
    rotate: Annotated[
        bool,
        typer.Option(
            "--rotate", help="Generate and print a new secret. The current secret remains valid until you drop it."
        ),
    ] = False,
    drop_old_secret: Annotated[
        bool, typer.Option("--drop-old-secret", help="Invalidate the secret that --rotate replaced.")
    ] = False,
    keep_old_secret: Annotated[
        bool,
        typer.Option("--keep-old-secret", help="With --rotate, replace a lost new secret, and keep the old secret."),
    ] = False,
    secret_file: SecretFile = None,
    secret_variable: SecretVariable = None,
    as_json: Json = False,
) -> None:
    """Change the settings or the secret of an app that was added at run time."""
    from riverbus.runtime.config.apps import new_secret

    given = _given(fields, secret_file, secret_variable)
    if rotate:
        given |= {"rotate": True, "secret": given.get("secret") or new_secret()}
    if drop_old_secret:
        given["drop_old_secret"] = True
    if keep_old_secret:
        given["keep_old_secret"] = True
    for name in ("id", "key", "secret"):
        if name in given and given[name] is None:
            output.fail(f"{name}: must have a value, because it has no default", code=output.USAGE)
    if not given:
        output.fail("a change must be given: FIELD=VALUE, --rotate or --drop-old-secret", code=output.USAGE)
    unknown = f"`riverbus app show {app_id}` says whether it has changed"
    if rotate:
        unknown += ". If it has an old secret now, that is the one you know: repeat this with --keep-old-secret"
    changed = _change(cluster, path_of(app_id), AppChange, given, unknown)
    if as_json:
        output.print_json(changed)
        return
    output.say(f"Changed {_title(changed)}.")
    if rotate:
        drivers = ("PUSHER", "REVERB") if output.is_terminal() else ("PUSHER",)
        settings = [f"{driver}_APP_SECRET={changed['secret']}" for driver in drivers]
        output.say("Its new secret is shown only now:", "", *settings, "")
        output.say(f"Once all backends have it, run: riverbus app set {app_id} --drop-old-secret")


@app_commands.command()
@with_cluster
def show(cluster: Cluster, app_id: AppId, as_json: Json = False) -> None:
    """Print an app's settings, without its secrets."""
    app = cluster.ask("GET", path_of(app_id), AppAnswer)
    if as_json:
        output.print_json(app)
        return
    old = "; an old secret still works" if app["has_old_secret"] else ""
    output.say(f"# source: {app['source']}; connections now: {app['connections']}{old}")
    output.say(*(f"{name}={_text(value)}" for name, value in app["settings"].items()))


@app_commands.command("list")
@with_cluster
def list_(cluster: Cluster, as_json: Json = False) -> None:
    """List all apps, with their connections, published events, deliveries, stored bytes and refusals.

    The figures are those of the whole cluster. Events, deliveries and refusals are counted since each process started.
    """
    found = cluster.ask("GET", "/api/apps", AppsAnswer)
    if found["uncounted"]:
        output.complain(f"connections and usage are not counted at: {', '.join(found['uncounted'])}")
    rows = [
        (app["id"], app["name"], app["key"], app["source"], "yes" if app["enabled"] else "no", str(app["connections"]))
        for app in found["apps"]
    ]
    if as_json:
        for app in found["apps"]:
            output.print_json(app)
    elif output.is_terminal():
        output.print_table(("id", "name", "key", "source", "enabled", "connections"), rows, right=("connections",))
        _print_usage({app["id"]: app for app in found["apps"]} | {OUTSIDE_LABEL: found.get("outside", {})})
    else:
        for row, app in zip(rows, found["apps"], strict=True):
            output.write_fields(*row, *_totals_of(app))


def _print_usage(tenants: Mapping[str, TenantUsage]) -> None:
    """Prints the tenants that have any usage. In the table of apps, these columns would not fit 80 characters."""
    rows = []
    for app_id, usage in tenants.items():
        published, delivered, stored, refused = totals = _totals_of(usage)
        reasons = ", ".join(reason for reason, _ in Counter(usage.get("refusals", {})).most_common(2))
        if any(totals):
            rows.append((app_id, f"{published:,}", f"{delivered:,}", rounded_bytes(stored), f"{refused:,}", reasons))
    if rows:
        output.say("")
        output.print_table(("id", *_FIGURES, "main reasons"), rows, right=_FIGURES)


def _totals_of(usage: TenantUsage) -> tuple[int, int, int, int]:
    stored, refused = sum(usage.get("stored_bytes", {}).values()), sum(usage.get("refusals", {}).values())
    return usage.get("published", 0), usage.get("deliveries", 0), stored, refused


@app_commands.command()
@with_cluster
def remove(cluster: Cluster, app_id: AppId, as_json: Json = False) -> None:
    """Remove an app that was added at run time, and disconnect its clients.

    The app's data is kept, and its ID and key can never be used again.
    """
    removed = _change(cluster, f"{path_of(app_id)}/remove", AppRemoval, {}, "it is safe to repeat this")
    output.print_json(removed) if as_json else output.say(f"Removed app {app_id}.")


def _given(fields: list[str] | None, secret_file: Path | None, secret_variable: str | None) -> dict[str, Any]:
    given: dict[str, Any] = {}
    for number, field in enumerate(fields or (), 1):
        name, equals, value = field.partition("=")
        if not equals or not name.replace("-", "_").isidentifier():  # it is not quoted: it may be a secret
            output.fail(f"field {number} must be FIELD=VALUE, such as name=Shop", code=output.USAGE)
        given[name.replace("-", "_")] = value or None
    for name in ("secret", "old_secret"):
        if given.get(name) is not None:
            given[name] = trim_secret(given[name])
    if ("secret" in given) + (secret_file is not None) + (secret_variable is not None) > 1:
        output.fail("give only one of secret=, --secret-file and --secret-variable", code=output.USAGE)
    if secret_file is not None or secret_variable is not None:
        given["secret"] = _secret(secret_file, secret_variable or "")
    return given


def _secret(file: Path | None, variable: str) -> str:
    if file is None:
        _, secret = secret_from_environment(variable)
        return required(trim_secret(secret), "the variable of --secret-variable")
    return required(secret_in(file, "--secret-file"), f"--secret-file {file}")


def _change(cluster: Cluster, path: str, kind: type[T], given: Mapping[str, object], unknown: str) -> T:
    """Posts a change of an app, and returns the answer.

    Ends the command if it fails. `unknown` is the advice for a request that may have had its effect.
    """
    try:
        answer, problems = cluster.first_answer("POST", path, kind, given)
    except UnicodeEncodeError:
        output.fail(
            "all fields must be UTF-8, got other bytes: check the encoding of your terminal or script",
            code=output.USAGE,
        )
    if answer is None:
        output.fail(*problems, *[unknown] * cluster.may_have_acted)
    if isinstance(answer, dict) and answer["unconfirmed"]:
        output.complain(f"these follow when they are back in reach: node {', node '.join(answer['unconfirmed'])}")
    return answer


def _title(app: AppChange) -> str:
    return f"app {app['id']} ({app['name']})" if app["name"] else f"app {app['id']}"


def _backend_settings(app: AppChange, driver: str) -> list[str]:
    """Returns an app's settings as environment variables, named as in Laravel and most of Pusher's examples."""
    url = urlsplit(app["http"])
    default_port = 443 if url.scheme == "https" else 80
    return [
        f"{driver}_APP_ID={app['id']}",
        f"{driver}_APP_KEY={app['key']}",
        f"{driver}_APP_SECRET={app['secret']}",
        f"{driver}_HOST={url.hostname}",
        f"{driver}_PORT={url.port or default_port}",
        f"{driver}_SCHEME={url.scheme}",
    ]


def _laravel_settings(app: AppChange) -> list[str]:
    for_echo = [f'VITE_REVERB_{name}="${{REVERB_{name}}}"' for name in ("APP_KEY", "HOST", "PORT", "SCHEME")]
    return ["BROADCAST_CONNECTION=reverb", *_backend_settings(app, "REVERB"), *for_echo]


def _text(value: object) -> str:
    """Writes a field's value as `riverbus app set` takes it."""
    if value is None or isinstance(value, str):
        return value or ""
    return msgspec.json.encode(value).decode()
