"""`riverbus outbox` runs the relay of a database's outbox, prints its schema, and shows or repairs its state.

A database's URL has a password, and errors quote what they got. So a misplaced URL is refused before anything
reads it, and surplus arguments are counted, not shown.
"""

from __future__ import annotations

import logging
import os
import re
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from riverbus.cli import options, output
from riverbus.cli.app_names import AppOption, Naming
from riverbus.cli.options import DEADLINE_S, Json, Target, as_client, as_seconds, secret_in, with_target
from riverbus.client.bus import connect
from riverbus.client.values import Refused
from riverbus.messages import BusError
from riverbus.outbox import DatabaseError, Relay, schema_of
from riverbus.outbox.batches import logger
from riverbus.outbox.database import Database
from riverbus.quoting import echoed
from riverbus.runtime.config.variables import OUTBOX_DATABASE, read_line, secret_of

_REFUSED_SHOWN = 20
_ASK_S = 2.0  # how long one attempt to reach the bus takes
_DATABASE_URL = re.compile(r"(?<!redis)(?<!rediss)://|\bpassword=", re.IGNORECASE)

DatabaseUrl = Annotated[
    str | None,
    typer.Argument(
        metavar="[DATABASE_URL]",
        show_default=OUTBOX_DATABASE,
        help="Database URL: postgresql://USER:PASSWORD@HOST/NAME, mysql://... or sqlite:///FILE. Other users of this "
        "machine can see it in the process list.",
    ),
]
DatabaseFile = Annotated[
    Path | None,
    typer.Option(
        help="Read the database URL from this file instead of DATABASE_URL. A relay reads it for each new connection."
    ),
]


class _Outbox(TyperGroup):
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Makes `run` the default command, and refuses a database's URL as the value of an option."""
        if not args or args[0] not in (*self.commands, *ctx.help_option_names):
            args = ["run", *args]
        for before, word in pairwise(args):
            follows_option = before.startswith("-") and "=" not in before and before not in ("--", "--json")
            is_bus_password = before == "--password" or word.startswith("--password=")
            if (follows_option or word.startswith("-")) and not is_bus_password:
                _refuse_url(word, "an option's value")
        return super().parse_args(ctx, args)


outbox_commands = typer.Typer(
    cls=_Outbox,
    help="Relay events from a transactional outbox in your database to the bus. The default command is `run`.",
)
_command = outbox_commands.command(context_settings={"allow_extra_args": True})  # see _refuse_surplus


@_command
@with_target
def run(
    target: Target,
    context: typer.Context,
    database_url: DatabaseUrl = None,
    database_file: DatabaseFile = None,
    app: AppOption = None,
    name: Annotated[
        str | None,
        typer.Option(
            help="Rename the outbox. Databases that publish to the same bus and app need different outbox names."
        ),
    ] = None,
) -> None:
    """Run a relay, which publishes the outbox's events, until Ctrl-C or SIGTERM.

    You can run any number of relays. If the database or the bus is unavailable, a relay waits for it.
    """
    app = app or None  # as from a template's empty variable
    with _explaining():
        relay = Relay(_url_source(context, database_url, database_file), target.url, app=app, name=name or None)
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    logger.setLevel(logging.INFO)
    # A relay may end at any step, so a signal need not wait for a server that hangs.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        _wait_for_app(target, app)
        relay.run()


@_command
def schema(
    context: typer.Context,
    database: Annotated[str, typer.Argument(metavar="DATABASE", help="postgresql, mysql, mariadb or sqlite.")],
) -> None:
    """Print the SQL that creates the outbox's tables."""
    _refuse_surplus(context)
    _refuse_url(database, "DATABASE, such as postgresql,")
    with output.usage_errors():
        statements = schema_of(database)
    output.write_line("\n\n".join(f"{statement};" for statement in statements).encode())


@_command
def status(
    context: typer.Context,
    database_url: DatabaseUrl = None,
    database_file: DatabaseFile = None,
    max_age: Annotated[
        float,
        typer.Option(
            parser=as_seconds, metavar="TIME", help="Report a row as stuck if it has waited longer than this."
        ),
    ] = 30,
    json: Json = False,
) -> None:
    """Show the rows that are waiting to be published and the rows that the bus rejected.

    The exit code is 1 if any row is stuck, was rejected, or may be hidden by row-level security.
    """
    with _opened(context, database_url, database_file) as database:
        batch = database.claimed_batch()
        waiting = database.count_waiting()
        oldest_ms = max([0, *(row.age_ms for row in database.oldest(1))])
        refused = database.count_refused()
        refused_rows = database.refused(_REFUSED_SHOWN)
        hidden_rows = database.hidden_rows()
    problems = [hidden_rows] if hidden_rows else []
    if oldest_ms > 1000 * max_age:
        problems.append("rows are stuck: start a relay with `riverbus outbox`, or check the log of the running relay")
    if refused:
        problems.append("the bus has rejected rows: fix the cause, and run `riverbus outbox retry`")
    if json:
        figures = {"batch": batch.number, "waiting": waiting, "oldest_ms": oldest_ms, "refused": refused}
        rows = [row._asdict() for row in refused_rows]
        output.print_json({"ok": not problems, "name": batch.outbox, **figures, "refused_rows": rows})
    else:
        output.say(
            f"outbox:  {batch.outbox}, at batch {batch.number}" if batch.number else "outbox:  no relay has run yet",
            f"waiting: {waiting}" + (f", the oldest for {oldest_ms / 1000:.1f} s" if waiting else ""),
            f"refused: {refused}" + (f", of which the first {_REFUSED_SHOWN} are" if refused > _REFUSED_SHOWN else ""),
            *(f"  row {row.id}, {row.event} on {row.channel}: {row.reason}" for row in refused_rows),
        )
    if problems:
        output.fail(*problems)


@_command
def retry(context: typer.Context, database_url: DatabaseUrl = None, database_file: DatabaseFile = None) -> None:
    """Queue the rows that the bus rejected again, after all rows that are already waiting."""
    with _opened(context, database_url, database_file) as database:
        output.say(f"rows queued for another attempt: {database.retry_refused()}")


@_command
def reset(context: typer.Context, database_url: DatabaseUrl = None, database_file: DatabaseFile = None) -> None:
    """Make all live views reload, for example after a database change that sent no events."""
    with _opened(context, database_url, database_file) as database:
        database.send_reset()
    output.say("all live views will reload once a relay has published the reset")


@_command
@as_client
async def forget(
    target: Target,
    context: typer.Context,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the outbox, as shown by `riverbus doctor`.")],
    app: AppOption = None,
) -> None:
    """Remove a retired outbox from the bus, so that it is no longer reported as silent. Stop its relays first."""
    _refuse_surplus(context)
    _refuse_url(name, "NAME")
    naming = Naming(app, has_only_streams=False)
    async with connect(target.url, deadline=DEADLINE_S) as bus:
        await naming.ask_bus(bus)
        name = naming.on_bus(name)
        if not await bus.execute("BUS.OUTBOX", "FORGET", name):
            known = [each[b"name"].decode(errors="replace") for each in await bus.execute("BUS.OUTBOX", "LIST")]
            output.fail(f"NAME must be an outbox of the bus, got {echoed(name)}. It has {', '.join(known) or 'none'}")
    output.say(f"removed the outbox {name} from the bus")


def _wait_for_app(target: Target, app: str | None) -> None:
    """Waits for the bus. Ends the command if that refuses the login, or has no such app."""
    reported = None
    while True:
        try:
            return options.run(target, _check_app(target, app), interrupted_code=0)
        except ConnectionError as error:
            if str(error) != reported:
                reported = str(error)
                logger.warning("outbox events are delayed because of a bus error: %s", reported)
            time.sleep(_ASK_S / 10)


async def _check_app(target: Target, app: str | None) -> None:
    """Asks the bus for the app. Raises ConnectionError if waiting may help."""
    try:
        async with connect(target.url, deadline=_ASK_S, wait=True) as bus:
            await Naming(app, has_only_streams=False).ask_bus(bus)
    except Refused:
        raise
    except BusError as error:
        raise ConnectionError(str(error)) from None


@contextmanager
def _opened(context: typer.Context, typed: str | None, file: Path | None) -> Iterator[Database]:
    with _explaining(), closing(Database(_url_of(context, typed, file))) as database:
        yield database


@contextmanager
def _explaining() -> Iterator[None]:
    """Ends the command with one line if the block meets a bad argument, a missing driver or a failing database."""
    try:
        yield
    except (ValueError, ImportError) as error:
        output.fail(str(error), code=output.USAGE)
    except DatabaseError as error:
        output.fail(f"the database request failed: {error}")


def _url_of(context: typer.Context, typed: str | None, file: Path | None) -> str:
    """Returns the database's URL from the argument, the file or the environment. Raises ValueError."""
    _refuse_surplus(context)
    if typed and file is not None:
        raise ValueError("only one of DATABASE_URL and --database-file must be given, got both")
    if file is not None:
        return secret_in(file, "--database-file")
    _refuse_url(os.environ.get(f"{OUTBOX_DATABASE}_FILE", ""), f"{OUTBOX_DATABASE}_FILE")
    if url := typed or secret_of(OUTBOX_DATABASE, os.environ):
        return url
    raise ValueError(f"the database's URL must be given as an argument, by --database-file, or in {OUTBOX_DATABASE}")


def _url_source(context: typer.Context, typed: str | None, file: Path | None) -> str | Callable[[], str]:
    """Like `_url_of`, but returns a function if the URL is in a regular file, whose password may be replaced.

    A pipe can be read only once.
    """
    url = _url_of(context, typed, file)
    path = file or Path(os.environ.get(f"{OUTBOX_DATABASE}_FILE", ""))
    return partial(read_line, path) if not typed and str(path) != "-" and path.is_file() else url


def _refuse_surplus(context: typer.Context) -> None:
    if context.args:
        count = 1 + len(context.args)
        output.fail(f"there must be at most one argument, got {count}: see `riverbus outbox --help`", code=output.USAGE)


def _refuse_url(text: str, subject: str) -> None:
    if _DATABASE_URL.search(text):
        output.fail(f"{subject} must not be a database's URL: see `riverbus outbox --help`", code=output.USAGE)
