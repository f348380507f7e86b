"""`riverbus token`: makes a token for a browser, as an app's backend does."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from riverbus import limits
from riverbus.cli import output
from riverbus.cli.admin_client import Cluster, with_cluster
from riverbus.cli.apps import path_of
from riverbus.cli.options import as_seconds, required, secret_in
from riverbus.messages.credentials import trim_secret
from riverbus.messages.tokens import Rights, issue
from riverbus.runtime.config.variables import secret_of

_SECRET_VARIABLE = "RIVERBUS_APP_SECRET"
_RIGHT = "Specify a name, or a prefix followed by `*`. Can be repeated."


@with_cluster
def token(
    cluster: Cluster,
    read: Annotated[list[str] | None, typer.Option(help=f"Allow reading these streams. {_RIGHT}")] = None,
    write: Annotated[list[str] | None, typer.Option(help=f"Allow writing to these streams. {_RIGHT}")] = None,
    stop: Annotated[list[str] | None, typer.Option(help=f"Allow stopping these streams. {_RIGHT}")] = None,
    subscribe: Annotated[
        list[str] | None, typer.Option(help=f"Allow subscribing to these private and presence channels. {_RIGHT}")
    ] = None,
    history: Annotated[
        list[str] | None, typer.Option(help=f"Allow reading these channels' events from before subscribing. {_RIGHT}")
    ] = None,
    user: Annotated[
        str | None, typer.Option(help="ID of the user, for presence channels, sign-in and revocation.")
    ] = None,
    info: Annotated[
        str | None, typer.Option(help="User information, as JSON, that other members of a presence channel see.")
    ] = None,
    ttl: Annotated[
        float, typer.Option(parser=as_seconds, metavar="DURATION", help="How long the token is valid, up to 24h.")
    ] = "1h",  # type: ignore[assignment]
    secret_file: Annotated[
        Path | None, typer.Option(help="Read the app's secret from this file. Use - for standard input.")
    ] = None,
    config: Annotated[
        Path | None,
        typer.Option(help="Read the app's secret from this node configuration file instead of --secret-file."),
    ] = None,
    app: Annotated[
        str | None, typer.Option(help="ID of the app. Unless you also pass --config, a running node signs the token.")
    ] = None,
) -> None:
    """Print a signed access token for a browser.

    Without --secret-file, --config or --app, the token is signed with RIVERBUS_APP_SECRET, or else with the secret of
    the built-in app, which only `riverbus dev` serves.
    """
    from riverbus.runtime.config.apps import BUILT_IN

    if secret_file and (config or app):
        output.fail("--secret-file must come without --config and --app", code=output.USAGE)
    if cluster.is_remote and app is None:
        output.fail("--admin must come with --app, which names the app to sign for", code=output.USAGE)
    with output.usage_errors("--info: "):
        about = None if info is None else msgspec.json.decode(info, type=msgspec.Raw)
    rights = Rights(*(tuple(names or ()) for names in (read, write, subscribe, stop, history)))
    if app is not None and config is None:
        asked = {"rights": rights, "user": user, "info": about, "ttl_s": ttl}
        output.say(cluster.ask("POST", f"{path_of(app)}/token", dict[str, str], asked)["token"])
        return
    if secret_file is not None:
        secret = required(secret_in(secret_file, "--secret-file"), f"--secret-file {secret_file}")
    elif config is not None:
        secret = _configured_secret(config, app)
    else:
        stated = secret_of(_SECRET_VARIABLE, os.environ)
        secret = trim_secret(stated) if stated or _SECRET_VARIABLE in os.environ else BUILT_IN.secret
    if secret != BUILT_IN.secret and len(secret.encode()) < limits.TOKEN_SECRET_BYTES_MIN:
        output.fail(
            f"the secret must have at least {limits.TOKEN_SECRET_BYTES_MIN} bytes to sign tokens, "
            f"got {len(secret.encode())}",
            code=output.USAGE,
        )
    with output.usage_errors():
        output.say(issue(secret, rights, user, about, time.time(), ttl))


def _configured_secret(file: Path, app_id: str | None) -> str:
    from riverbus.runtime.config.config import ConfigError, load

    try:
        secrets = {app.id: app.secret for app in load(file, check=lambda _: []).apps}
    except ConfigError as error:
        output.fail(*error.problems, code=output.USAGE)
    if not secrets:
        output.fail(
            f"--config {file}: has no [[app]]. Add one, or run `riverbus app add` and pass --app without --config",
            code=output.USAGE,
        )
    if app_id is None and len(secrets) == 1:
        [app_id] = secrets
    if app_id not in secrets:
        output.fail(f"--app must be one of the apps of {file}: {', '.join(secrets)}", code=output.USAGE)
    return secrets[app_id]
