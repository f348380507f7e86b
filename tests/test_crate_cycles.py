"""tools/check_house.py finds a planted cycle among the modules of the crate."""

import pytest

from tools import check_house


def problems(root, sources):
    files = {f"native/src/{name}": text for name, text in sources.items()}
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return [problem for problem in check_house.check(root) if "use each other" in problem]


@pytest.mark.parametrize(
    ("rows", "cycle"),
    [
        ("use crate::channel::Channel;", "channel, history::archive, history::rows"),
        (
            "use crate::{\n  ids::Ids,\n  history::{archive::{self, Archive}},\n};",
            "history::archive, history::rows",
        ),
        ("fn f() { super::archive::open() }", "history::archive, history::rows"),
        ("use super::*;", "history, history::archive, history::rows"),
        ("use std::sync::mpsc::channel; // not crate::channel::Channel", None),
        ("#[cfg(test)]\nmod tests {\n    use super::*;\n}", None),
    ],
)
def test_a_cycle_is_found_however_the_path_is_written(tmp_path, rows, cycle):
    sources = {
        "channel.rs": "use crate::history::archive::Archive;",
        "history.rs": "mod archive;\nmod rows;\nfn register() { add::<archive::Archive>() }",
        "history/archive.rs": "use crate::history::rows::{key, Row};",
        "history/rows.rs": rows,
    }
    found = [problem.partition("each other: ")[2] for problem in problems(tmp_path, sources)]
    assert found == ([cycle] if cycle else [])


def test_an_allowed_cycle_may_not_grow(tmp_path):
    sources = {"lua/buffer.rs": "use super::host::work;", "lua/host.rs": "use super::{buffer::Buffer, heap::Heap};"}
    assert problems(tmp_path, sources) == []
    sources["lua/heap.rs"] = "use super::host::work;"
    assert problems(tmp_path, sources) == ["native/src: 3 modules use each other: lua::buffer, lua::heap, lua::host"]
