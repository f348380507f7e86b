"""The grammar of options, apart from any command."""

import pytest

from riverbus.wire.redis.grammar import Option, Options, at_least, counted, quoting
from riverbus.wire.redis.parsing import CommandError

OPTIONS = Options(
    Option("COUNT <count>", "limit", at_least(1, "ERR too small")),
    Option("RANGE <low> <high>", if_incomplete="ERR no range"),
    Option("IDS <numids>", size=counted("ERR no count", "ERR too few"), if_repeated="ERR ids again"),
    Option("LEFT|RIGHT", "end", is_once=True),
    Option("FORCE"),
    unknown=quoting("ERR unknown"),
)


@pytest.mark.parametrize(
    ("line", "given"),
    [
        (b"", {}),
        (b"force Right", {"force": True, "end": "right"}),
        (b"COUNT 1 COUNT 2", {"limit": 2}),
        (b"RANGE FORCE b", {"range": [b"FORCE", b"b"]}),
        (b"IDS 2 a b FORCE", {"ids": [b"2", b"a", b"b"], "force": True}),
    ],
)
def test_options_are_read_into_their_fields(line: bytes, given: dict[str, object]) -> None:
    assert OPTIONS.read(line.split(), 0) == given


@pytest.mark.parametrize(
    ("line", "error"),
    [
        (b"COUNT 0 what", "ERR too small"),
        (b"what COUNT 0", "ERR unknown 'what'"),
        (b"COUNT", "ERR unknown 'COUNT'"),
        (b"LEFT RIGHT", "ERR unknown 'RIGHT'"),
        (b"RANGE a", "ERR no range"),
        (b"IDS 2 a", "ERR too few"),
        (b"IDS 1 a IDS 1 b", "ERR ids again"),
    ],
)
def test_the_first_wrong_option_gives_the_error(line: bytes, error: str) -> None:
    with pytest.raises(CommandError, match=f"^{error}$"):
        OPTIONS.read(line.split(), 0)


def test_an_unknown_word_may_begin_the_rest() -> None:
    options = Options(Option("FORCE"), rest="entry")
    assert options.read([b"key", b"FORCE", b"*", b"FORCE"], 1) == {"force": True, "entry": [b"*", b"FORCE"]}
