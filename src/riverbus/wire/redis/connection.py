"""Commands about connections: their parsers, which make a command of the arguments, and their rows of the table."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.commands import Answered
from riverbus.limits import CLIENT_NAME_BYTES_MAX, CLIENT_PAUSE_S_MAX
from riverbus.wire.redis.grammar import Arguments, Option, Options, at_least, one_of, quoting, wrong_count
from riverbus.wire.redis.parsing import (
    SYNTAX_ERROR,
    CommandError,
    database_index,
    integer,
    text_of,
    timeout_ms,
    wrong_subcommand_use,
)
from riverbus.wire.redis.row import ADMIN, ALL_NODES, ALL_SHARDS, ANY_TIME, CommandRow, container, row

_ENDPOINTS = frozenset({"internal-ip", "external-ip", "internal-fqdn", "external-fqdn", "none"})
_YES_OR_NO = {b"YES": True, b"NO": False}
_CLIENT_TYPES = {"normal": "normal", "pubsub": "pubsub", "master": "master", "replica": "replica", "slave": "replica"}


def parse_hello(args: list[bytes]) -> commands.Hello:
    """HELLO [protover [AUTH user password] [SETNAME name]]"""
    version = None
    if len(args) > 1:
        version = integer(args[1], "ERR Protocol version is not an integer or out of range")
        if version not in (2, 3):
            raise CommandError("NOPROTO unsupported protocol version")
    given = _HELLO.read(args, 2)
    user, password = given.get("auth", (None, None))
    return commands.Hello(version, user, password, given.get("name"))


def parse_auth(args: list[bytes]) -> commands.Auth:
    """AUTH [user] password"""
    if len(args) > 3:
        raise CommandError(SYNTAX_ERROR)
    return commands.Auth(None if len(args) == 2 else args[1], args[-1])


# --- CLIENT -----------------------------------------------------------------------------------------------------------


def parse_client_setinfo(args: list[bytes]) -> commands.ClientSetInfo:
    """CLIENT SETINFO LIB-NAME | LIB-VER value"""
    attribute = args[2].lower()
    if attribute not in (b"lib-name", b"lib-ver"):
        raise CommandError(f"ERR Unrecognized option '{text_of(args[2])}'")
    if not _is_printable(args[3]):
        raise CommandError(f"ERR {text_of(args[2])} cannot contain spaces, newlines or special characters.")
    _check_length(attribute.decode(), args[3])
    return commands.ClientSetInfo(attribute.decode(), args[3])


def parse_client_list(args: list[bytes]) -> commands.ClientList:
    """CLIENT LIST [TYPE type] [ID id ...]: one of them"""
    option = args[2].upper() if len(args) > 2 else b""
    if option == b"TYPE" and len(args) == 4:
        return commands.ClientList(None, _client_type(args[3]))
    if option == b"ID" and len(args) > 3:
        return commands.ClientList(tuple(integer(arg, "ERR Invalid client ID") for arg in args[3:]), None)
    if len(args) > 2:
        raise CommandError(SYNTAX_ERROR)
    return commands.ClientList(None, None)


def parse_client_kill(args: list[bytes]) -> commands.ClientKill:
    """CLIENT KILL address | option value [option value ...]"""
    if len(args) == 3:
        return commands.ClientKill(address=args[2], skip_me=False, old_form=True)
    return commands.ClientKill(**_KILL.read(args, 2))


def parse_client_pause(args: list[bytes]) -> commands.ClientPause:
    """CLIENT PAUSE timeout [WRITE | ALL]"""
    if len(args) > 4:
        raise wrong_subcommand_use(args)
    mode = args[3].upper() if len(args) == 4 else b"ALL"
    if mode not in (b"WRITE", b"ALL"):
        raise CommandError("ERR CLIENT PAUSE mode must be WRITE or ALL")
    ms = timeout_ms(args[2])
    if ms > CLIENT_PAUSE_S_MAX * 1000:
        raise CommandError(f"ERR timeout is out of range: the limit is {CLIENT_PAUSE_S_MAX} seconds")
    return commands.ClientPause(ms, mode == b"WRITE")


def parse_client_unblock(args: list[bytes]) -> commands.ClientUnblock:
    """CLIENT UNBLOCK id [TIMEOUT | ERROR]"""
    if len(args) > 4:
        raise wrong_subcommand_use(args)
    reason = args[3].upper() if len(args) == 4 else b"TIMEOUT"
    if reason not in (b"TIMEOUT", b"ERROR"):
        raise CommandError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    return commands.ClientUnblock(integer(args[2]), reason == b"ERROR")


def parse_client_tracking(args: list[bytes]) -> commands.ClientTracking:
    """CLIENT TRACKING ON [OPTIN | OPTOUT] [NOLOOP] | OFF [...]

    With BCAST and REDIRECT, a client would need notices about keys that it has not read.
    """
    if not _on_or_off(args[2]):
        return commands.ClientTracking(False)
    options = {arg.upper() for arg in args[3:]} - {b"NOLOOP"}
    if options - {b"OPTIN", b"OPTOUT"}:
        raise CommandError("ERR the options of CLIENT TRACKING must be OPTIN, OPTOUT or NOLOOP: Riverbus has no others")
    if len(options) > 1:
        raise CommandError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    return commands.ClientTracking(True, options.pop().decode().lower() if options else "")


def parse_client_maint_notifications(args: list[bytes]) -> commands.ClientMaintNotifications:
    """CLIENT MAINT_NOTIFICATIONS ON [moving-endpoint-type type] | OFF"""
    if not _on_or_off(args[2]):
        if len(args) > 3:
            raise CommandError(SYNTAX_ERROR)
        return commands.ClientMaintNotifications(None)
    endpoint = "none"
    if len(args) > 3:
        if len(args) != 5 or args[3].lower() != b"moving-endpoint-type":
            raise CommandError(SYNTAX_ERROR)
        endpoint = text_of(args[4]).lower()
        if endpoint not in _ENDPOINTS:
            raise CommandError(f"ERR Unknown endpoint type '{text_of(args[4])}'")
    return commands.ClientMaintNotifications(endpoint)


def _on_or_off(argument: bytes) -> bool:
    return one_of("on", "off")(argument) == "on"


def _age_s(argument: bytes) -> int:
    if (age_s := integer(argument, "ERR maxage is not an integer or out of range")) < 1:
        raise CommandError("ERR maxage should be greater than 0")
    return age_s


def _client_type(argument: bytes) -> str:
    kind = _CLIENT_TYPES.get(text_of(argument).lower())
    if kind is None:
        raise CommandError(f"ERR Unknown client type '{text_of(argument)}'")
    return kind


def _checked_name(name: bytes) -> bytes:
    if not _is_printable(name):
        raise CommandError("ERR Client names cannot contain spaces, newlines or special characters.")
    _check_length("client name", name)
    return name


def _check_length(what: str, text: bytes) -> None:
    if len(text) > CLIENT_NAME_BYTES_MAX:
        raise CommandError(f"ERR {what} of {len(text)} bytes, the limit is {CLIENT_NAME_BYTES_MAX}")


def _is_printable(text: bytes) -> bool:
    """Redis' rule for names that stand in a line of CLIENT LIST: `!` to `~`."""
    return not text.translate(None, bytes(range(33, 127)))


_HELLO = Options(
    Option("AUTH <user> <password>"),
    Option("SETNAME <name>", "name", _checked_name),
    unknown=quoting("ERR Syntax error in HELLO option"),
)
_KILL = Options(
    Option("ID <id>", "id", at_least(1, "ERR client-id should be greater than 0")),
    Option("TYPE <type>", "type", _client_type),
    Option("USER <user>"),
    Option("ADDR <ip:port>", "address"),
    Option("LADDR <ip:port>", "local_address"),
    Option("SKIPME (YES|NO)", "skip_me", lambda it: one_of("yes", "no")(it) == "yes"),
    Option("MAXAGE <seconds>", "min_age_s", _age_s),
)

# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_connection = partial(row, group="connection", categories="connection")
_HANDSHAKE = f"{ANY_TIME} fast allow_busy"

CONNECTION: list[CommandRow] = [
    _connection(parse_hello, _HANDSHAKE, "6.0.0", "O(1)",
                "Choose the protocol's version; log in and name the connection on the way.",
                f"[<version> {_HELLO.usage}]"),
    _connection(parse_auth, _HANDSHAKE, "1.0.0", "O(1)", "Log in.", "[<user>] <password>"),
    _connection(Arguments(commands.Ping, optional=bytes, too_many=wrong_count), "fast", "1.0.0", "O(1)",
                "Answer, or say the argument back.", "[<message>]", tips=ALL_SHARDS, layout=""),
    _connection(Arguments(partial(Answered, command="echo"), bytes), "loading stale fast", "1.0.0", "O(1)",
                "Say the argument back.", "<message>", layout="value"),
    _connection(commands.Quit(), _HANDSHAKE, "1.0.0", "O(1)", "Close the connection.", arity=-1),
    _connection(commands.Reset(), _HANDSHAKE, "6.2.0", "O(1)", "Put the connection into the state of a new one."),
    _connection(Arguments(commands.Select, database_index), "loading stale fast", "1.0.0", "O(1)",
                "Choose the database, from 0 to 15. Channels are shared by all.", "<index>", layout=""),
    container(_connection, "client", "2.4.0", "About client connections.", [
        _connection(commands.ClientGetName(), ANY_TIME, "2.6.9", "O(1)", "The connection's name."),
        _connection(Arguments(commands.ClientCaching, lambda it: _YES_OR_NO.get(it.upper())), ANY_TIME, "6.0.0", "O(1)",
                    "YES or NO: may the next command be cached?", "(YES|NO)"),
        _connection(Answered(-1, "client|getredir"), ANY_TIME, "6.0.0", "O(1)", "Nothing is redirected: -1."),
        _connection(commands.ClientId(), ANY_TIME, "5.0.0", "O(1)", "The connection's number."),
        _connection(commands.ClientInfo(), ANY_TIME, "6.2.0", "O(1)", "This connection's line of CLIENT LIST.",
                    tips="nondeterministic_output"),
        _connection(parse_client_kill, ADMIN, "2.4.0", "O(N) over the cluster's connections",
                    "Close the cluster's connections that match.", f"<ip:port> | {_KILL.usage}", arity=-3),
        _connection(parse_client_list, ADMIN, "2.4.0", "O(N) over the cluster's connections",
                    "One line for each connection of the cluster.",
                    "[TYPE (NORMAL|MASTER|REPLICA|PUBSUB) | ID <id> [<id> ...]]", tips="nondeterministic_output"),
        _connection(parse_client_maint_notifications, ANY_TIME, "8.0.0", "O(1)",
                    "Be told before this node stops, as by Redis Cloud.", "(ON [MOVING-ENDPOINT-TYPE <type>] | OFF)",
                    arity=-3),
        _connection(Arguments(commands.ClientNoEvict, _on_or_off), ADMIN, "7.0.0", "O(1)",
                    "Accepted; nothing is evicted by connection.", "(ON|OFF)"),
        _connection(Arguments(commands.ClientNoTouch, _on_or_off), ANY_TIME, "7.2.0", "O(1)",
                    "This connection's reads don't count as uses of keys.", "(ON|OFF)"),
        _connection(parse_client_pause, ADMIN, "3.0.0", "O(1)", "Pause a single node. A cluster refuses it.",
                    "<timeout> [WRITE|ALL]"),
        _connection(Arguments(commands.ClientReply, one_of("on", "off", "skip")), ANY_TIME, "3.2.0", "O(1)",
                    "Answer this connection's commands, or don't.", "(ON|OFF|SKIP)"),
        _connection(parse_client_setinfo, ANY_TIME, "7.2.0", "O(1)", "Tell the client library's name or version.",
                    "(LIB-NAME <name> | LIB-VER <version>)", arity=4, tips=ALL_NODES),
        _connection(parse_client_tracking, ANY_TIME, "6.0.0", "O(1)",
                    "Tell this client when a key that it has read changes.", "(ON [OPTIN | OPTOUT] [NOLOOP] | OFF)",
                    arity=-3),
        _connection(commands.ClientTrackingInfo(), ANY_TIME, "6.2.0", "O(1)", "Whether CLIENT TRACKING is on."),
        _connection(parse_client_unblock, ADMIN, "5.0.0", "O(1)", "End the wait of a connection that is blocked.",
                    "<client-id> [TIMEOUT|ERROR]"),
        _connection(commands.ClientUnpause(), ADMIN, "6.2.0", "O(1)", "End a CLIENT PAUSE."),
        _connection(Arguments(commands.ClientSetName, _checked_name), ANY_TIME, "2.6.9", "O(1)", "Name the connection.",
                    "<name>", tips=ALL_NODES),
    ], layout=""),
]
