"""Pins whatever decides the effect of a log entry without being stored in it: counted work, and constants.

`work.txt` has the work of commands on large keys, in a transaction and in a logged sequence. `constants.txt` has the
numbers that the state machine uses. Add lines for new commands and constants, but never change a line: a different
value needs a new format version. If no entry's effect depends on a constant, add the constant to TUNED instead.
"""

import ast
import sys
from importlib import import_module
from pathlib import Path

import pytest

import riverbus
from riverbus import commands, limits
from riverbus.commands import RestoreKey, Transaction
from riverbus.core.handlers.dumps import unpack_now
from riverbus.core.model.levels import LEVEL, SERVED_MIN
from riverbus.core.sessions.sequencing import ON_KEYS
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeNode
from tests.core.state.shard import FOREVER, machine_at
from tests.golden import test_golden
from tests.golden.record import entry_of
from tests.kit.plugin import variation

HERE, SOURCE = Path(__file__).parent, Path(riverbus.__file__).parent
TUNED = ("TURN_BUDGET_US", "QUANTUM_US", "BYTES_PER_US", "STEP_WORK", "STEPPED_FROM_WORK", "SHORT_TASK_US")
APPLIES_ENTRIES = ("costs.py", "commands/*.py", "core/state/**/*.py", "core/loop/steps.py", "core/model/glob.py")
APPLIES_ENTRIES += tuple(f"core/model/{name}.py" for name in ("sizes", "reserves", "presence", "shares", "clock_steps"))
APPLIES_ENTRIES += ("core/access/apps.py", "core/access/revocations.py")
# The stored snapshots and backups cover these.
WRITES_FILES = ("core/state/snapshot/", "core/state/backup.py", "core/state/salvage_repair.py")

COUNT = 6000
SHORTHANDS = {
    b"MEMBERS": [b"m%05d" % number for number in range(COUNT)],
    b"PAIRS": [word for number in range(COUNT) for word in (b"%d" % number, b"m%05d" % number)],
    b"SOME": [b"m%05d" % number for number in range(0, COUNT, 3)],
    b"SOME_IDS": [b"1-%d" % number for number in range(1, COUNT, 3)],
    b"LARGE": [b"x" * 300_000],
}


def words_of(text):
    return [each for word in text.encode().split() for each in SHORTHANDS.get(word, [word])]


def parsed(text, machine):
    words = words_of(text)
    if words[0] == b"RESTORE":  # its last word names the key to dump
        words[-1] = machine.query(commands.DumpKey(words[-1]), machine.time_ms)
    command = command_of(words)
    return unpack_now(FakeNode().registry, command).result if type(command) is RestoreKey else command


def rows():
    return [line.split(maxsplit=2) for line in (HERE / "work.txt").read_text().splitlines()]


def measured_work(level, is_sequence):
    machine = machine_at(level, FOREVER)

    def apply(*texts):
        operation = Transaction((), tuple(parsed(text, machine) for text in texts), is_sequence=is_sequence)
        return machine.apply(machine.applied_index + 1, entry_of(0, operation))

    for first in range(1, COUNT, 1000):
        apply(*[f"XADD x 1-{seq} f {'v' * 300}" for seq in range(first, first + 1000)])
    return [(text, apply(text).work) for *_, text in rows()]


def stored_work(is_sequence):
    return [(row[2], int(row[is_sequence])) for row in rows()]


@pytest.mark.parametrize("is_sequence", [False, True], ids=["transaction", "sequence"])
@pytest.mark.parametrize("level", [variation(SERVED_MIN), LEVEL])
def test_commands_count_the_stored_work(level, is_sequence):
    assert measured_work(level, is_sequence) == stored_work(is_sequence)


def test_every_command_on_keys_has_stored_work():
    stored = {type(command_of(words_of(text))) for *_, text in rows()}
    never_sent = {commands.RestoreValue, commands.RestoreStream, commands.XAddCapped}
    assert ON_KEYS - stored == never_sent


def constants():
    """Yields the module, name and value of each constant that the state machine defines or takes from limits.py."""
    for path in sorted({path for pattern in APPLIES_ENTRIES for path in SOURCE.glob(pattern)}):
        relative = path.relative_to(SOURCE).as_posix()
        if relative.startswith(WRITES_FILES):
            continue
        name = relative.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
        tree, module = ast.parse(path.read_text()), import_module(f"riverbus.{name}")
        for node in ast.walk(tree):
            match node:
                case ast.Attribute(value=ast.Name(id="limits"), attr=limit):
                    yield "limits", limit, getattr(limits, limit)
                case ast.ImportFrom(module="riverbus.limits", names=imported):
                    yield from (("limits", each.name, getattr(limits, each.name)) for each in imported)
                case ast.Name(id=own, ctx=ast.Store()) if own.isupper():
                    yield name, own, getattr(module, own, None)


def constant_lines():
    numbers = [each for each in constants() if type(each[2]) in (int, float)]
    return sorted({f"{module}.{name} {value}" for module, name, value in numbers if name not in TUNED})


def test_the_state_machine_uses_the_stored_constants():
    assert constant_lines() == (HERE / "constants.txt").read_text().splitlines()


@pytest.mark.full
def test_no_effect_depends_on_a_tuned_constant(monkeypatch):
    modules = [module for name, module in sys.modules.items() if name.startswith("riverbus.")]
    for module, name in [(module, name) for module in modules for name in TUNED if name in vars(module)]:
        monkeypatch.setattr(module, name, getattr(module, name) // 3)
    for is_sequence in (False, True):
        assert measured_work(LEVEL, is_sequence) == stored_work(is_sequence)
    test_golden.test_a_stored_log_gives_the_state_that_it_gave(test_golden.SETS[-1])
