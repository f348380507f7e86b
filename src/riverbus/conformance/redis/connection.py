"""Connections: greetings, names, pipelines, errors, and what libraries do before their program's first command."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from riverbus.conformance.redis.server import Client, Group, Server, fields
from riverbus.conformance.verdicts import holds, same

connection = Group("connection")
PIPELINE = 1000


@connection.check
def ping(server: Server) -> None:
    """PING answers PONG, or the text that it was given."""
    client = server.connect()
    same([client("PING"), client("PING", "hello")], ["PONG", "hello"])


@connection.check
def a_pipeline(server: Server) -> None:
    """A thousand commands that are sent at once are answered one by one, in their order."""
    client = server.connect()
    client.send(*(["ECHO", number] for number in range(PIPELINE)))
    same(client.some(PIPELINE), [str(number) for number in range(PIPELINE)])


@connection.check
def a_pipeline_of_reads_and_writes(server: Server) -> None:
    """In a pipeline each command sees what those before it did."""
    client, key = server.connect(), server.name("key")
    client.send(["SET", key, 1], ["GET", key], ["PING"], ["DEL", key], ["GET", key])
    same(client.some(5), ["OK", "1", "PONG", 1, None])


@connection.check
def hello_3(server: Server) -> None:
    """HELLO 3 answers with a map that names the protocol, the server and its role, and RESP3 begins."""
    client = server.connect()
    answer = client("HELLO", 3)
    holds(isinstance(answer, dict) and {"server", "version", "proto", "id", "mode", "role"} <= answer.keys(), answer)
    same(answer["proto"], 3)


@connection.check
def hello_of_an_unknown_protocol(server: Server) -> None:
    """HELLO 9 is refused with NOPROTO, and the connection goes on as it was."""
    client = server.connect()
    same(client.error("HELLO", 9), "NOPROTO unsupported protocol version")
    same(client("PING"), "PONG")


@connection.check
def the_ready_check(server: Server) -> None:
    """INFO says loading:0, a role and a redis_version: libraries wait for that."""
    lines = dict(line.partition(":")[::2] for line in server.connect()("INFO").splitlines())
    same(lines.get("loading"), "0")
    holds(bool({"role", "redis_version"} <= lines.keys()), sorted(lines)[:9])


@connection.check
def names_and_numbers(server: Server) -> None:
    """Each connection has a number of its own, and the name that it gives itself; CLIENT LIST shows both."""
    first, second = server.connect(), server.connect()
    name = server.facts.tag
    same(first("CLIENT", "GETNAME"), None)
    same(first("CLIENT", "SETNAME", name), "OK")
    same(first("CLIENT", "GETNAME"), name)
    numbers = first("CLIENT", "ID"), second("CLIENT", "ID")
    holds(numbers[0] != numbers[1], numbers)
    lines = [line for line in second("CLIENT", "LIST").splitlines() if f" name={name} " in line]
    holds(len(lines) == 1 and lines[0].startswith(f"id={numbers[0]} "), lines)


@connection.newer("7.2")
def the_library_tells_its_name(server: Server) -> None:
    """CLIENT SETINFO is taken: current libraries send it first."""
    client = server.connect()
    same([client("CLIENT", "SETINFO", "LIB-NAME", "x"), client("CLIENT", "SETINFO", "LIB-VER", "1")], ["OK", "OK"])


@connection.check
def reset(server: Server) -> None:
    """RESET ends a transaction, subscriptions, RESP3 and the connection's name."""
    client, channel = server.connect(3, name=server.facts.tag), server.name("channel")
    client("SUBSCRIBE", channel)
    client("MULTI")
    same(client("RESET"), "RESET")
    same(client("CLIENT", "GETNAME"), None)
    same(server.connect()("PUBLISH", channel, "x"), 0)
    client.send(["EXEC"], ["HELLO"])
    same(client.error(), "ERR EXEC without MULTI")
    same(fields(client.next())["proto"], 2)


@connection.check
def quit_closes(server: Server) -> None:
    """QUIT answers OK, and the server closes the connection."""
    client = server.connect()
    same(client("QUIT"), "OK")
    _is_closed(client)


@connection.check
def a_killed_connection(server: Server) -> None:
    """CLIENT KILL ID closes that connection and counts it."""
    killed, client = server.connect(), server.connect()
    same(client("CLIENT", "KILL", "ID", killed("CLIENT", "ID")), 1)
    _is_closed(killed)


@connection.check
def replies_left_out(server: Server) -> None:
    """CLIENT REPLY SKIP leaves out the next reply, and OFF all of them until ON."""
    client = server.connect()
    client.send(["CLIENT", "REPLY", "SKIP"], ["ECHO", 1], ["ECHO", 2])
    client.send(["CLIENT", "REPLY", "OFF"], ["ECHO", 3], ["CLIENT", "REPLY", "ON"], ["ECHO", 4])
    same(client.some(3), ["2", "OK", "4"])


@connection.check
def commands_by_hand(server: Server) -> None:
    """A line of words is a command, as health checks and people with telnet write it."""
    client = server.connect()
    client.wire.send_bytes(b"PING\r\necho 'two words'\r\n")
    same(client.some(2), ["PONG", "two words"])


@connection.check
def a_broken_frame(server: Server) -> None:
    """What is no RESP is answered with a protocol error, and the connection is closed."""
    client = server.connect()
    client.wire.send_bytes(b"*1\r\n$x\r\n")
    same(client.error(), "ERR Protocol error: invalid bulk length")
    _is_closed(client)


def _is_closed(client: Client) -> None:
    try:
        reply = client.next()
    except ConnectionError:
        return
    holds(False, reply)


errors = Group("error texts")  # how errors begin that libraries and programs match
_MISSING_GROUP = "NOGROUP No such key '{key}' or consumer group 'g' in XREADGROUP with GROUP option"
_STREAM_ID = "ERR Invalid stream ID specified as stream command argument"
# What it is about, the command, and the text. `{key}` is a name that nothing has.
_TEXTS = (
    ("an unknown command", "NOSUCH a b", "ERR unknown command 'NOSUCH', with args beginning with: 'a' 'b' "),
    ("an unknown subcommand", "XGROUP NOSUCH a", "ERR unknown subcommand 'NOSUCH'. Try XGROUP HELP."),
    ("a missing argument", "GET", "ERR wrong number of arguments for 'get' command"),
    ("a missing argument of a subcommand", "CLIENT KILL", "ERR wrong number of arguments for 'client|kill' command"),
    ("an option that is not there", "SET {key} v NOSUCH", "ERR syntax error"),
    ("a word for a number", "SET {key} v EX x", "ERR value is not an integer or out of range"),
    ("a malformed id", "XADD {key} x f v", _STREAM_ID),
    ("a stream that is missing", "XINFO STREAM {key}", "ERR no such key"),
    ("a group that is missing", "XREADGROUP GROUP g c STREAMS {key} >", _MISSING_GROUP),
    ("an unknown script", f"EVALSHA {'0' * 40} 0", "NOSCRIPT No matching script."),
    ("EXEC alone", "EXEC", "ERR EXEC without MULTI"),
    ("a wrong password", "AUTH nobody wrong", "WRONGPASS invalid username-password pair or user is disabled."),
)


def _asks(words: Sequence[str], text: str) -> Callable[[Server], None]:
    def ask(server: Server) -> None:
        key = server.name("key")
        error, wanted = server.connect().error(*(word.format(key=key) for word in words)), text.format(key=key)
        same(error[: len(wanted)], wanted)

    return ask


for _name, _command, _text in _TEXTS:
    _sentence = f"`{_command}` answers `{_text.strip()}`".replace("{key}", "key")
    errors.add(_name, _sentence, _asks(_command.split(), _text))
