"""How `riverbus pub` splits its input into messages."""

import io
import struct

import pytest

from riverbus.cli import input_lines
from riverbus.cli.input_lines import batches_of_lines


class Pipe:
    def __init__(self, *reads):
        self.reads = iter(reads)

    def read1(self, _):
        return next(self.reads)


def lines_of(data):
    return [line for batch in batches_of_lines(io.BytesIO(data)) for line in batch]


@pytest.mark.parametrize(
    "text", ["a\nü\n", "a\nü", "a\r\nü\r\n", "a\r\nü\r", "\ufeffa\nü\n", "\ufeffa\r\n\ufeffü\r\n", "a\nü\n\ufeff"]
)
def test_line_endings_and_byte_order_marks_are_removed(text):
    assert lines_of(text.encode()) == [b"a", "ü".encode()]


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("text", ["\ufeff你好\n", "a\n", "one", "one\r\ntwo\r\n", "Шлюз\n", '{"name": "你好"}\n'])
def test_utf_16_is_rejected(text, encoding):
    with pytest.raises(ValueError, match=r"not UTF-8.*UTF-16"):
        next(batches_of_lines(io.BytesIO(text.encode(encoding))))


@pytest.mark.parametrize(
    ("data", "number"), [(b"a\rb\r", 1), (b"a\rb\r\n", 1), (b"a\nb\rc\n", 2), (b"a\nb\rc", 2), (b"Jos\x8e\rAnn\r", 1)]
)
def test_text_whose_lines_end_in_cr_is_rejected(data, number):
    with pytest.raises(ValueError, match=f"line {number} must end in LF or CRLF, got CR"):
        lines_of(data)


def test_a_pipe_is_not_read_to_its_end_first():
    batches = batches_of_lines(Pipe(b"\xef\xbb", b"\xbfa\r", b"\nb", b"\n"))
    assert [next(batches), next(batches)] == [[b"a"], [b"b"]]
    with pytest.raises(ValueError, match="got CR"):
        next(batches_of_lines(Pipe(b"a\r", b"b\r")))


@pytest.mark.parametrize(
    "line",
    [b"\xff\x00", b"\x80\r\x81", b"a\r\x00b", b"a\0b", struct.pack("<3I", 1, 13, 70), bytes(range(11, 256)), b"\0"],
)
def test_binary_lines_are_unchanged(line):
    assert lines_of(line + b"\n" + line + b"\n") == [line, line]


def test_binary_input_may_have_lines_that_look_like_text():
    assert lines_of(b"\x01\x02\na\rb\n") == [b"\x01\x02", b"a\rb"]


def test_a_line_without_an_end_does_not_fill_the_memory(monkeypatch):
    monkeypatch.setattr(input_lines, "MESSAGE_BYTES_MAX", 4)
    with pytest.raises(ValueError, match="line 2 must have at most 4 bytes"):
        list(batches_of_lines(Pipe(b"a\nbbb", b"bb")))
