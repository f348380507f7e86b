"""How errors begin that libraries and programs match."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from riverbus.conformance.redis.check import Group
from riverbus.conformance.redis.server import Server
from riverbus.conformance.verdicts import same

errors = Group("error texts")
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
