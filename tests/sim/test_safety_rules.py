"""Checks that a test in `make test` fails for each mutation in safety_rules.toml.

A mutation is planted in a temporary copy of the package, and the rule's tests run against that copy in a subprocess.
"""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

import pytest

ROOT = Path(__file__).parents[2]
CRATE_S = 3600  # enough to build the crate's dependencies too


class Mutation(NamedTuple):
    rule: str
    tests: list[str]
    file: str
    pattern: str  # source text that occurs once in the file; the part between « and » is replaced
    replacement: str

    def span(self):
        """Returns the start and the end of the replaced text in the file."""
        before, replaced, after = re.split("[«»]", self.pattern)
        source, text = (ROOT / self.file).read_text(), before + replaced + after
        assert source.count(text) == 1, f"update safety_rules.toml: {self.file} must contain {text!r} once"
        start = source.index(text) + len(before)
        return start, start + len(replaced)

    def mutated_source(self):
        source, (start, end) = (ROOT / self.file).read_text(), self.span()
        return source[:start] + self.replacement + source[end:]


RULES = tomllib.loads(Path(__file__).with_name("safety_rules.toml").read_text())["rule"]
MUTATIONS = [Mutation(rule["text"], rule["tests"], *each) for rule in RULES for each in rule["mutations"]]
IN_PYTHON = [each for each in MUTATIONS if each.file.endswith(".py")]
IN_RUST = [each for each in MUTATIONS if each.file.endswith(".rs")]


def named_tests(mutations):
    return sorted({test for mutation in mutations for test in mutation.tests})


@pytest.fixture
def copy(tmp_path):
    """A directory with a copy of src/, whose files are symbolic links."""
    shutil.copytree(ROOT / "src", tmp_path / "src", copy_function=os.symlink)
    return tmp_path


def overwrite(link, content):
    link.unlink()
    link.write_bytes(content)


def run_tests(copy, tests, **environment):
    """Runs tests against the copy, selected as in `make test`, and returns pytest's exit code."""
    command = [sys.executable, "-m", "pytest", "-qx", "--tb=line", "-p", "no:cacheprovider"]
    command += ["-p", "no:tests.kit.launcher", "-p", "no:tests.kit.leaks"]  # each would start another process
    command += ["-m", "not full and not long", f"--basetemp={copy / 'tmp'}", *tests]
    environment = os.environ | environment | {"PYTHONPATH": str(copy / "src")}
    return subprocess.run(command, cwd=ROOT, env=environment, check=False).returncode


def build_crate(copy):
    """Builds the extension once with all Rust mutations. The environment variable MUTATION_n enables number n."""
    native = copy / "native"
    shutil.copytree(ROOT / "native", native, ignore=shutil.ignore_patterns("release", "debug", "incremental"))
    branches = defaultdict(str)
    for number, mutation in enumerate(IN_RUST):
        is_enabled = f'std::env::var_os("MUTATION_{number}").is_some()'
        branches[mutation.file, mutation.span()] += f"if {is_enabled} {{ {mutation.replacement} }} else "
    for (file, (start, end)), branch in sorted(branches.items(), reverse=True):
        source = (copy / file).read_text()
        (copy / file).write_text(f"{source[:start]}({branch}{{ {source[start:end]} }}){source[end:]}")
    command = ["cargo", "build", "--locked", "--quiet", "--profile=quick", "--features=pyo3/extension-module"]
    command += ["--config=profile.quick.package.riverbus-native.opt-level=0", f"--target-dir={native / 'target'}"]
    subprocess.run(command, cwd=native, env=os.environ | {"PYO3_PYTHON": sys.executable}, check=True)
    [extension] = (copy / "src/riverbus").glob("_native.*.so")
    overwrite(extension, (native / "target/quick/lib_native.so").read_bytes())
    shutil.rmtree(native)


def test_every_mutation_applies_to_the_current_source():
    assert len(IN_PYTHON) + len(IN_RUST) == len(MUTATIONS)
    for mutation in MUTATIONS:
        start, end = mutation.span()
        assert start < end, mutation


def test_every_test_of_a_rule_exists_and_is_listed_for_make_test():
    quick = re.findall(r"^tests/.*", (ROOT / "tests/quick.txt").read_text(), re.M)
    for test in named_tests(MUTATIONS):
        file, name = test.partition("[")[0].split("::")
        assert any(Path(file).is_relative_to(path) for path in quick), test
        assert f"def {name}(" in (ROOT / file).read_text(), test


@pytest.mark.seeded_bug
def test_the_tests_pass_in_a_copy_without_mutations(copy):
    assert run_tests(copy, named_tests(IN_PYTHON)) == pytest.ExitCode.OK


@pytest.mark.seeded_bug
@pytest.mark.parametrize("mutation", IN_PYTHON, ids=lambda mutation: Path(mutation.file).stem + "-")
def test_a_quick_test_fails_with_a_mutation_of_the_package(copy, mutation):
    source = mutation.mutated_source()
    compile(source, mutation.file, "exec")  # a syntax error would fail the tests for the wrong reason
    overwrite(copy / mutation.file, source.encode())
    assert run_tests(copy, mutation.tests) == pytest.ExitCode.TESTS_FAILED, mutation


@pytest.mark.seeded_bug
@pytest.mark.linux
@pytest.mark.timeout(CRATE_S)
def test_a_quick_test_fails_with_each_mutation_of_the_crate(copy):
    build_crate(copy)
    assert run_tests(copy, named_tests(IN_RUST)) == pytest.ExitCode.OK
    survivors = [
        mutation
        for number, mutation in enumerate(IN_RUST)
        if run_tests(copy, mutation.tests, **{f"MUTATION_{number}": "1"}) != pytest.ExitCode.TESTS_FAILED
    ]
    assert survivors == []
