"""`riverbus promote` makes a new cluster of a standby. runtime/disk/promotion.py changes its directory."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from riverbus.cli import output
from riverbus.cli.backup import Json, Meter, Progress, clean_up_when_ended

if TYPE_CHECKING:
    from riverbus.runtime.config.config import Config
    from riverbus.runtime.config.units import Address
    from riverbus.runtime.disk.identity import Known
    from riverbus.runtime.disk.promotion import Promotion

_CONNECT_S = 3.0  # enough for TCP to repeat a lost SYN


def promote(
    config: Annotated[
        Path | None, typer.Option(envvar="RIVERBUS_CONFIG", help="The standby's configuration file (TOML).")
    ] = None,
    data: Annotated[
        Path | None, typer.Option(help="The standby's data directory.", show_default="as for `riverbus serve`")
    ] = None,
    force: Annotated[bool, typer.Option("--force", help="Continue even if the address of a voter responds.")] = False,
    json: Json = False,
    progress: Progress = None,
) -> None:
    """Turn a stopped standby into a new cluster after all voters are lost. The old cluster must stay down.

    You can safely interrupt this command and run it again.

    To make a learner a voter in a running cluster, use `riverbus member promote` instead.
    """
    from riverbus._native import LogError
    from riverbus.runtime.config.config import ConfigError, load
    from riverbus.runtime.disk import promotion
    from riverbus.runtime.disk.identity import IdentityError
    from riverbus.runtime.disk.sources import SalvageError

    try:
        # The node may get further settings by flags, so these need not be complete.
        settings = load(config, {} if data is None else {"node": {"data": data}}, check=lambda _: [])
    except ConfigError as error:
        output.fail(*error.problems, code=output.USAGE)

    def check(known: Known) -> None:
        _check_node(known, settings)
        if not force:
            _check_voters_are_down(known, settings)

    clean_up_when_ended()
    os.umask(0o077)  # a library creates the log's files, with the mode that the process allows
    try:
        record, is_new = promotion.promote(settings.node.data, check, Meter("processed", progress).add)
    except (promotion.PromotionError, SalvageError, IdentityError, LogError) as error:
        output.fail(str(error))
    if json:
        output.print_json(record)
    else:
        output.say(*_report(record, is_new, settings.node.data))


def _check_node(known: Known, settings: Config) -> None:
    """Ends the command if the configuration is another node's."""
    from riverbus.core.model.membership import node_of

    node = settings.node
    if "id" in node.model_fields_set and node.id != node_of(known.peer):
        output.fail(
            f"{node.data} belongs to node {node_of(known.peer)}, and the configuration to node {node.id}: "
            "use that node's own configuration"
        )


def _check_voters_are_down(known: Known, settings: Config) -> None:
    """Ends the command if a voter's peer address takes a connection. So a voter that only hangs counts as well."""
    from riverbus.core.model.membership import name_of, node_of
    from riverbus.runtime.config.units import parse_address

    voters: dict[Address, str] = {}
    for peer in known.membership.voters:
        if advertised := known.membership[peer].address:
            voters[parse_address(advertised)] = name_of(peer)
        if configured := settings.node.cluster.get(node_of(peer)):
            voters[configured] = name_of(peer)
    with ThreadPoolExecutor() as pool:
        answering = [address for address, is_up in zip(voters, pool.map(_answers, voters), strict=True) if is_up]
    if answering:
        output.fail(
            *(f"voter {voters[address]} still answers at {address}" for address in answering),
            "nothing was changed. A voter may have writes that the standby lacks: repair the old cluster, or stop it "
            "and use `riverbus salvage`. If only a proxy answers there, use --force",
        )


def _answers(address: Address) -> bool:
    try:
        socket.create_connection((address.host, address.port), _CONNECT_S).close()
    except OSError:
        return False
    return True


def _report(record: Promotion, is_new: bool, data: Path) -> Iterator[str]:
    if is_new:
        yield f"Node {record.node} is now the only voter of a new cluster. Start it as before."
    else:
        yield f"Node {record.node} was promoted before, and nothing was changed now. This was the report:"
    if (check := record.lag_check) is None:
        yield "Its lag is not known. It has every write up to these entries:"
    else:
        yield f"At its last check, it lagged by at most {check.took_ms / 1000:.3f} s."
        yield f"It has every write that was acknowledged before {_time(check.asked_ms)}, and those up to:"
    for last in record.shards:
        written = f", of {_time(last.time_ms)}" if last.time_ms else ""
        yield f"  shard {last.shard}: entry {last.entry}{written}"
    yield "Later writes are lost, and only the old voters know how many. Subscribers get a gap."
    yield f"THE OLD CLUSTER MUST STAY DOWN (nodes {', '.join(record.old_nodes)}): it would take writes of its own."
    if (data / record.old_files).exists():
        yield f"Delete the old files when you have checked the result: {data / record.old_files}"


def _time(unix_ms: int) -> str:
    return datetime.fromtimestamp(unix_ms / 1000, UTC).isoformat(" ", "milliseconds")
