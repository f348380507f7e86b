"""A Python that was built without an optional module of the standard library."""

import subprocess
import sys

import pytest

from riverbus.runtime.config.config import ConfigError, edge_problems, load
from riverbus.runtime.reload import merged
from tests.kit import processes
from tests.kit.deadlines import deadline

BACKUPS = {"backup": {"to": "s3://bucket/bus"}}


def test_only_a_node_with_backups_needs_zstd(monkeypatch):
    with_backups = load(flags=BACKUPS, environ={})
    monkeypatch.setitem(sys.modules, "_zstd", None)
    running = load(environ={})
    with pytest.raises(ConfigError, match=r"^backup\.to: .* _zstd, .* libzstd-dev"):
        load(flags=BACKUPS, environ={})
    with pytest.raises(ConfigError, match="_zstd"):
        merged(running, with_backups, shards=1)


def test_nodes_and_edges_need_ctypes_but_an_embedded_bus_does_not(monkeypatch):
    monkeypatch.setitem(sys.modules, "_ctypes", None)
    assert load(environ={}, for_development=True).apps
    with pytest.raises(ConfigError, match=r"a node needs .* _ctypes"):
        load(environ={})
    with pytest.raises(ConfigError, match=r"an edge needs .* _ctypes"):
        load(environ={}, check=edge_problems)


@pytest.mark.full
@pytest.mark.parametrize(
    ("module", "command", "code"),
    [
        ("_zstd", "config check riverbus.toml", 2),
        ("_zstd", "serve --config riverbus.toml --data data --resp 127.0.0.1:0", 2),
        ("_zstd", "backup list --config riverbus.toml", 1),
        ("_zstd", "restore --newest --config riverbus.toml --data data", 1),
        ("_ssl", "serve", 1),
        ("zlib", "serve", 1),
    ],
)
def test_a_command_names_the_missing_module_in_one_line(tmp_path, module, command, code):
    (tmp_path / "riverbus.toml").write_text(f'[backup]\nto = "{tmp_path}/backups"\n')
    program = f"import sys; sys.modules[{module!r}] = None; from riverbus.cli import run; run()"
    done = subprocess.run(
        [sys.executable, "-c", program, *command.split()],
        cwd=tmp_path,
        env=processes.environment(),
        capture_output=True,
        text=True,
        timeout=deadline(processes.DEADLINE_S),
    )
    [line] = [line for line in done.stderr.splitlines() if not line.startswith("note:")]
    assert f"module {module}, which this Python lacks" in line
    assert done.returncode == code
    assert not (tmp_path / "data").exists()
