"""What the previous release's manual describes still works, or the changelog names it. `make upgrade` runs this file.

The manual comes from git. Its programs run as those of today's manual do in tests/docs.
"""

import ast
import json
import pkgutil
import re

import pytest

from riverbus.runtime.config import config
from tests.docs import test_snippets, test_tutorial
from tests.docs.guides import ROOT, fenced
from tests.docs.tutorial import TUTORIAL
from tests.upgrade.released import COMMIT, extract
from tools.reference import GENERATORS, render

pytestmark = [pytest.mark.long, pytest.mark.needs("git")]

JAVASCRIPT = ROOT / "src/riverbus/js"


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    folder = tmp_path_factory.mktemp("release")
    extract(folder, "README.md", "docs", "examples", "tests/docs/test_snippets.py")
    return folder


@pytest.fixture
def programs(release):
    """The Python samples, with the code that the release's own test put around them."""
    tree = ast.parse((release / "tests/docs/test_snippets.py").read_text())
    values = {ast.unparse(node.targets[0]): node.value for node in tree.body if isinstance(node, ast.Assign)}
    before, after = (ast.literal_eval(values[name]) for name in ("BEFORE", "AFTER"))
    return test_snippets.complete_programs(release, before, after)


@pytest.fixture(scope="module")
def samples(release):
    """The text of all code blocks and examples, including fragments that cannot run."""
    blocks = [block.text for page in release.rglob("*.md") for block in fenced(page)]
    return "\n".join(blocks + [path.read_text() for path in release.glob("examples/**/*.py")])


def without_upgrade_step(names):
    """Returns the names that the changelog's sections after the previous release do not show as code."""
    newest = (ROOT / "CHANGELOG.md").read_text().partition(f"commit {COMMIT})")[0]
    code = " ".join(re.findall(r"`([^`]+)`", newest))
    return sorted(name for name in names if not re.search(rf"(?<![\w-]){re.escape(name)}(?![\w-])", code))


async def test_the_programs_run(programs, tmp_path):
    await test_snippets.run_after_a_gap(programs, tmp_path)


def test_the_programs_pass_the_type_checker(programs, release, tmp_path):
    test_snippets.check_types(programs, release / TUTORIAL.relative_to(ROOT), tmp_path)


@pytest.mark.needs(test_tutorial.CHROMIUM, "curl", test_tutorial.NODE_MODULES / "pusher-js")
async def test_the_tutorial_builds_its_chat(release, tmp_path, monkeypatch):
    monkeypatch.setattr(test_tutorial, "TUTORIAL", release / TUTORIAL.relative_to(ROOT))
    await test_tutorial.test_the_tutorial_builds_a_chat_that_survives_a_killed_node(tmp_path)


def test_the_configurations_load(release, tmp_path):
    for _, text in test_snippets.snippets("toml", release):
        (tmp_path / "riverbus.toml").write_text(text)
        config.load(tmp_path / "riverbus.toml", environ={}, for_development=True)


def test_the_python_imports_of_all_samples_exist(samples):
    imports = re.findall(r"^ *from (riverbus[\w.]*) import (\([^)]+\)|.+)", samples, re.M)
    names = {f"{module}.{name}" for module, listed in imports for name in re.findall(r"(?:^|[(,])\s*(\w+)", listed)}
    names |= set(re.findall(r"(?<![\w/.-])(riverbus\.(?:contrib\.[\w.]*\w|[\w.]+(?=\()))", samples))
    assert {"riverbus.sync.connect", "riverbus.contrib.pusher.SyncApp"} <= names
    assert without_upgrade_step(name for name in names if not exists(name)) == []


def exists(name):
    try:
        pkgutil.resolve_name(name)
    except ImportError, AttributeError:
        return False
    return True


def test_the_javascript_imports_of_all_samples_exist(samples):
    imports = re.findall(r"import \{([^}]+)\} from [\"']riverbus([\w/]*)[\"']", samples)
    names = {
        (f".{path}", name) for listed, path in imports for name in re.findall(r"(?:^|,)\s*(?:type )?(\w+)", listed)
    }
    assert ("./server", "writeStream") in names
    exports = json.loads((JAVASCRIPT / "package.json").read_text())["exports"]
    missing = [name for path, name in names if name not in exported_by(JAVASCRIPT / exports[path]["types"])]
    assert without_upgrade_step(missing) == []


def exported_by(declarations):
    """Reads a .d.ts file, because some entry points can be loaded only beside React or the AI SDK."""
    text = declarations.read_text()
    names = set(re.findall(r"^export (?:declare )?(?:function|class|const|type|interface) (\w+)", text, re.M))
    names |= set(re.findall(r"\w+", " ".join(re.findall(r"^export (?:type )?\{([^}]+)\}", text, re.M))))
    others = re.findall(r"^export \* from .\./([\w-]+)\.js", text, re.M)
    return names.union(*(exported_by(declarations.with_name(f"{other}.d.ts")) for other in others))


def python_names(page):
    """Yields the classes, fields, functions and parameters of python-api.md, each with the heading that contains it."""
    for heading, body in re.findall(r"^### (\S+)\n(.*?)(?=^##[# ] ?riverbus|\Z)", page, re.M | re.S):
        owner = heading.rpartition(".")[2]
        yield heading, owner
        for text in re.findall(r"^```pyi\n(.*?)\n```", body, re.M | re.S):
            if text.startswith("class "):
                yield from ((heading, field) for field in re.findall(r"^    (\w+):", text, re.M))
                continue
            [function] = ast.parse(f"{text}: ...").body
            yield heading, function.name
            arguments = function.args.args + function.args.kwonlyargs
            yield from ((f"{heading} {function.name}", each.arg) for each in arguments)


def table_names(page):
    """Yields the name in the first column of each table row: a command, setting, metric, route or error code."""
    for cell in re.findall(r"^\| `([^`]+)`", page, re.M):
        yield "", re.match(r"[^<\[(\\]*", cell)[0].strip()


def command_line_names(page):
    for command, body in re.findall(r"^## riverbus ?(.*?)\n(.*?)(?=^## |\Z)", page, re.M | re.S):
        yield "riverbus", command
        for usage, meaning in re.findall(r"^\| `([^`]+)`(.*)", body, re.M):
            variables = re.findall(r"`(\w+)`", meaning.partition("Environment:")[2])
            yield from ((command, name) for name in re.findall(r"(?<!\S)-[\w-]+", usage) + variables)


def heading_names(page):
    yield from (("", name) for name in re.findall(r"^##+ (\w*[a-z][A-Z]\w*|[a-z]+)$", page, re.M))


@pytest.mark.parametrize(
    ("page", "names_in"),
    [
        ("python-api.md", python_names),
        ("javascript-api.md", heading_names),
        ("command-line.md", command_line_names),
        *((page, table_names) for page in ("admin-api.md", "commands.md", "metrics.md", "settings.md")),
    ],
)
def test_the_names_in_the_reference_exist(release, page, names_in):
    released = set(names_in((release / "docs/reference" / page).read_text()))
    current = set(names_in(render(page) if page in GENERATORS else (ROOT / "docs/reference" / page).read_text()))
    assert len(released) > 5
    assert without_upgrade_step(name for _, name in released - current) == []


def test_only_a_whole_name_counts_as_an_upgrade_step(tmp_path, monkeypatch):
    (tmp_path / "CHANGELOG.md").write_text(
        f"# Changelog\n## 2\nDrop `App.gone` and `--old-flag`, not b.\n## 1 (commit {COMMIT})\n`past`\n"
    )
    monkeypatch.setitem(globals(), "ROOT", tmp_path)
    assert without_upgrade_step(["gone", "--old-flag", "--old", "go", "b", "past"]) == ["--old", "b", "go", "past"]
