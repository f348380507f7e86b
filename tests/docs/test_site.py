"""The pages that `make docs` gives to its generator. That checks their links and anchors itself."""

from __future__ import annotations

import pytest

from tools.site.pages import collect, from_github, navigation


def test_a_linked_folder_and_its_source_become_pages(tmp_path):
    (tmp_path / "examples").mkdir()
    (tmp_path / "examples/a.py").write_text("calls[0](x)\n")
    kept = "[b](https://example.com/b.py) [c](#c) [d](README.md#d)\n```\ncalls[0](x)\n```\n"
    (tmp_path / "README.md").write_text(f"[a](examples) {kept}")
    collect(tmp_path, pages := tmp_path / "pages")
    assert (pages / "README.md").read_text() == f"[a](examples.md) {kept}"
    assert "(examples/a.py.md)" in (pages / "examples.md").read_text()
    assert "```py\ncalls[0](x)\n```" in (pages / "examples/a.py.md").read_text()


@pytest.mark.parametrize("link", ["[a](gone.png)", '<img src="gone.png" width="300">'])
def test_a_broken_link_is_named(tmp_path, link):
    (tmp_path / "README.md").write_text(link)
    with pytest.raises(FileNotFoundError, match=r"README\.md links to gone\.png"):
        collect(tmp_path, tmp_path / "pages")


def test_lists_and_tables_keep_their_meaning():
    assert from_github("1. a\n\n   ```\n   b\n   ```\n2. c") == "1. a\n\n    ```\n    b\n    ```\n\n2. c"
    assert from_github(r"| `NX\|XX` | a\|b |") == r"| `NX|XX` | a\|b |"
    yaml = "```yaml\n- a: 1\n  b: 2\n```"
    assert from_github(yaml) == yaml


def test_the_navigation_is_the_table_of_contents():
    _, *sections = navigation("# Manual\n\n## Use\n\n- [A](use/a.md), [b](b.md#c)\n\n## Develop\n\n- [D](../D.md)\n")
    assert sections == [{"Use": ["docs/use/a.md", "docs/b.md"]}, {"Develop": ["D.md"]}]
