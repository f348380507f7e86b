"""`riverbus config default`, `check FILE`, `reload`, `password`, and what watches a cluster: `dashboard`, `alerts`."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, get_args

import msgspec
import typer

from riverbus.cli import output
from riverbus.cli.admin_client import CHANGE_TIMEOUT_S, Cluster, ask, shaped, with_cluster
from riverbus.messages.credentials import trim_secret
from riverbus.runtime.admin.answers import Reload
from riverbus.text_files import read_first_line

if TYPE_CHECKING:
    from riverbus.runtime.config.backup_section import Backup

config_commands = typer.Typer(
    help="Print, check or reload the configuration, or print a Grafana dashboard and Prometheus alerts.",
    no_args_is_help=True,
)


@config_commands.command()
def default() -> None:
    """Print all settings as TOML, each with its default value and a description."""
    from riverbus.runtime.config.text import default_text

    output.say(*default_text().splitlines())


@config_commands.command()
def dashboard() -> None:
    """Print a Grafana dashboard as JSON, ready to import."""
    from riverbus.runtime.admin.dashboard import dashboard

    output.print_json(dashboard())


@config_commands.command()
def alerts() -> None:
    """Print Prometheus alerting rules. Each alert describes how to respond."""
    from riverbus.runtime.admin.dashboard import alerts_text

    output.say(*alerts_text().splitlines())


@config_commands.command()
def password() -> None:
    """Read a password from the terminal or standard input, and print a hash of it for the configuration."""
    from riverbus.runtime.config.passwords import hash_slowly

    if sys.stdin.isatty():
        text = typer.prompt("Password", hide_input=True, err=True)
    else:
        try:
            text = read_first_line(sys.stdin.buffer)
        except OSError as error:
            output.fail(f"standard input: {error.strerror}", code=output.USAGE)
    if not text:
        output.fail("the password must not be empty", code=output.USAGE)
    if trim_secret(text) != text:
        output.complain("the password begins or ends with a blank or an invisible character, which is part of it")
    output.say(hash_slowly(text.encode(errors="surrogateescape")))


@config_commands.command()
@with_cluster
def reload(cluster: Cluster) -> None:
    """Make running nodes reload the apps, users, channel rules and limits in their configuration, as SIGHUP does."""
    problems: list[str] = []
    for endpoint in cluster.endpoints:
        try:
            code, answer = ask(endpoint, "/reload", cluster.token, cluster.tls, "POST", timeout_s=CHANGE_TIMEOUT_S)
            reloaded = shaped(answer, Reload) if code == 200 else None
        except (OSError, msgspec.ValidationError) as error:
            problems.append(f"no node answers at {endpoint}: {output.reason(error)}")
            continue
        if reloaded is None:
            problems += [f"{endpoint} keeps its old settings: {reason}" for reason in cluster.reasons_of(code, answer)]
            continue
        output.say(f"{endpoint}: reloaded: {', '.join(reloaded['taken']) or 'nothing has changed'}")
        if reloaded["needs_restart"]:
            output.say(f"{endpoint}: needs a restart: {', '.join(reloaded['needs_restart'])}")
        for warning in reloaded["warnings"]:
            output.say(f"{endpoint}: {warning}")
    if problems:
        output.fail(*problems)


@config_commands.command()
def check(
    file: Annotated[
        Path | None,
        typer.Argument(envvar="RIVERBUS_CONFIG", help="Configuration file (TOML) to check, if you use one."),
    ] = None,
    json: Annotated[bool, typer.Option("--json", help="Print the result as JSON.")] = False,
    edge: Annotated[bool, typer.Option("--edge", help="Check the configuration for use with `riverbus edge`.")] = False,
) -> None:
    """Validate a configuration, including the settings from environment variables and the files that it refers to."""
    from riverbus.runtime.config.config import ConfigError, edge_problems, load, node_problems, upgrade_notes
    from riverbus.runtime.config.warnings import edge_warnings, node_warnings
    from riverbus.runtime.security.accounts import cluster_secret_of, edge_secrets_of, user_of
    from riverbus.runtime.security.tls import Certificates, edge_context

    problems: list[str] = []
    warnings: list[str] = []
    notes: list[str] = []
    not_checked: dict[str, str] = {}
    try:
        notes = [] if edge else upgrade_notes(file)
        config = load(file, check=edge_problems if edge else node_problems)
        warnings = edge_warnings(config) if edge else node_warnings(config)
        problems = [str(doubt) for doubt in config.doubts]
        edge_secrets_of(config, b"" if edge else cluster_secret_of(config))
        if edge:
            edge_context("gateway.tls", config.gateway.tls)
        for name, tls in config.tls_sections.items():
            if tls.is_on:
                Certificates(name, tls)
        for user in config.user:
            user_of(user)
        if config.backup.to is not None and not edge:
            problems += _unreadable_secrets(config.backup)
            if config.backup.is_bucket:
                not_checked["whether the bucket takes backups"] = "`riverbus doctor` shows it once a node runs"
    except ConfigError as error:
        problems += error.problems
    if json:
        remarks = {"warnings": warnings, "notes": notes, "not_checked": not_checked}
        given = {name: remark for name, remark in remarks.items() if remark}
        output.print_json({"ok": not problems, "problems": problems, **given})
        raise typer.Exit(output.USAGE if problems else 0)
    for warning in warnings:
        output.errors.print(f"warning: {warning}")
    for note in notes:
        output.errors.print(f"note: {note}")
    if problems:
        output.fail(*problems, code=output.USAGE)
    for check, reason in not_checked.items():
        output.errors.print(f"not checked: {check} ({reason})")
    output.say(f"{file or 'the environment'}: ok")


def _unreadable_secrets(section: Backup) -> list[str]:
    from riverbus.runtime.config.backup_section import Secret

    try:
        for key in get_args(Secret):
            section.read_secret(key)
    except ValueError as error:
        return [str(error)]
    return []
