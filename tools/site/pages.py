"""Collects the pages of the manual's site in build/docs. `make docs` runs this, and then Zensical.

The site has all that a reader can reach from README.md, in the repository's layout. A linked source file or folder
becomes a page too, so the site needs no address of the repository. The navigation is the list in docs/README.md.
"""

from __future__ import annotations

import json
import os
import re
import shutil
from functools import partial
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SETTINGS = Path(__file__).with_name("mkdocs.yml")
HOME = Path("README.md")
CONTENTS = Path("docs/README.md")
_ASSETS = (".png", ".svg", ".json", ".csv")  # copied as they are
_FENCED = re.compile(r"(^ *```.*?^ *```)", re.MULTILINE | re.DOTALL)
_LINKED_PATH = re.compile(r'(?<=\]\()[^\s#:)]+(?=[#)])|(?<=<img src=")[^":]+(?=")')
_TABLE_ROW = re.compile(r"^\|.*", re.MULTILINE)
_CODE = re.compile(r"`[^`]+`")
_LIST_ITEM = re.compile(r"^(?P<marker>- |\d+\. )(?P<first>.*)(?P<rest>(?:\n+  .*)+)", re.MULTILINE)


def collect(root: Path, pages: Path) -> None:
    """Writes README.md and all that its links lead to. Raises FileNotFoundError for a broken link."""
    found = [HOME]

    def follow(page: Path, link: re.Match[str]) -> str:
        target = _target(page, link[0])
        if not (root / target).exists():
            raise FileNotFoundError(f"{page} links to {link[0]}, which does not exist")
        if target not in found:
            found.append(target)
        return os.path.relpath(_site_path(target), page.parent)

    for path in found:  # which grows meanwhile
        written = pages / _site_path(path)
        written.parent.mkdir(parents=True, exist_ok=True)
        if path.suffix in _ASSETS:
            shutil.copy(root / path, written)
        elif path.suffix == ".md" or (root / path).is_dir():
            text = from_github((root / path).read_text()) if path.suffix == ".md" else _folder_page(root, path)
            parts = _FENCED.split(text)
            parts[::2] = [_LINKED_PATH.sub(partial(follow, path), prose) for prose in parts[::2]]
            written.write_text("".join(parts))
        else:
            written.write_text(_source_page(root, path))


def _target(page: Path, link: str) -> Path:
    return Path(os.path.normpath(page.parent / link))


def _site_path(path: Path) -> Path:
    return path if path.suffix in (".md", *_ASSETS) else path.with_name(f"{path.name}.md")


def _folder_page(root: Path, path: Path) -> str:
    names = sorted(file.name for file in (root / path).glob("[!.]*") if file.is_file())
    return _unsearched_page(path, "\n".join(f"- [`{name}`]({path.name}/{name})" for name in names))


def _source_page(root: Path, path: Path) -> str:
    language = {".mjs": "js"}.get(path.suffix, path.suffix[1:])
    return _unsearched_page(path, f"``````{language}\n{(root / path).read_text().rstrip()}\n``````")


def _unsearched_page(path: Path, body: str) -> str:
    return f"---\nsearch:\n  exclude: true\n---\n\n# `{path}`\n\n{body}\n"


def from_github(text: str) -> str:
    """Adapts GitHub's Markdown to Python-Markdown: lists indent by four, and code in tables escapes no `|`."""

    def indent(item: re.Match[str]) -> str:
        rest = item["rest"].replace("\n" + " " * len(item["marker"]), "\n    ")
        has_paragraphs = "\n\n" in rest
        return item["marker"] + item["first"] + rest + "\n" * has_paragraphs

    def unescape(row: re.Match[str]) -> str:
        return _CODE.sub(lambda code: code[0].replace("\\|", "|"), row[0])

    parts = re.split(r"(?ms)(^```.*?^```)", text)  # an indented block moves with its item
    parts[::2] = [_TABLE_ROW.sub(unescape, _LIST_ITEM.sub(indent, prose)) for prose in parts[::2]]
    return "".join(parts)


def navigation(contents: str) -> list[dict[str, list[str]]]:
    """Returns a section for each heading of docs/README.md, with the pages that it links to."""
    sections = [{"Home": [str(HOME), str(CONTENTS)]}]
    for section in contents.split("\n## ")[1:]:
        title, _, body = section.partition("\n")
        sections.append({title: [str(_target(CONTENTS, link)) for link in _LINKED_PATH.findall(body)]})
    return sections


def main() -> None:
    build = ROOT / "build/docs"
    shutil.rmtree(build, ignore_errors=True)
    collect(ROOT, build / "pages")
    sections = navigation((ROOT / CONTENTS).read_text())
    (build / SETTINGS.name).write_text(f"{SETTINGS.read_text()}nav: {json.dumps(sections)}\n")


if __name__ == "__main__":
    main()
