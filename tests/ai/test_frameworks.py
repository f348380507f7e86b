"""Runs each with_*.py in a process of its own: the frameworks need other versions of our dependencies."""

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from riverbus.contrib.ai import pydantic_ai_model
from tests.kit.plugin import variation

ROOT = Path(__file__).parents[2]
FRAMEWORKS = ROOT / ".venv-clients/ai"
OLDEST = ROOT / ".venv-clients/ai-oldest"
OLDEST_GUARDED = ROOT / ".venv-clients/ai-oldest-guarded"
NO_TELEMETRY = {"OPENAI_AGENTS_DISABLE_TRACING": "1", "LANGSMITH_TRACING": "false", "OTEL_SDK_DISABLED": "true"}


def run_with(packages, file):
    plugins = ["--disable-plugin-autoload", "-p", "pytest_asyncio.plugin", "-p", "timeout"]
    command = [sys.executable, "-m", "pytest", "-q", "--tb=short", *plugins, f"tests/ai/{file}"]
    environment = {**os.environ, **NO_TELEMETRY, "PYTHONPATH": str(packages)}
    result = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.needs(FRAMEWORKS)
@pytest.mark.parametrize("file", ["with_frameworks.py", "with_pydantic_ai.py", variation("with_any_pydantic_ai.py")])
def test_the_real_frameworks(file):
    run_with(FRAMEWORKS, file)


@pytest.mark.needs(OLDEST)
@pytest.mark.variation
def test_the_oldest_supported_pydantic_ai():
    run_with(OLDEST, "with_any_pydantic_ai.py")


@pytest.mark.needs(OLDEST_GUARDED)
@pytest.mark.variation
@pytest.mark.parametrize("file", ["with_pydantic_ai.py", "with_any_pydantic_ai.py"])
def test_the_oldest_pydantic_ai_whose_tool_calls_are_recorded(file):
    run_with(OLDEST_GUARDED, file)


def test_a_pydantic_ai_that_is_too_old_is_refused(monkeypatch):
    monkeypatch.setitem(sys.modules, "pydantic_ai", SimpleNamespace(__version__="1.51.0"))
    with pytest.raises(ImportError, match=r"requires Pydantic AI 1\.52 or later, got 1\.51\.0"):
        pydantic_ai_model(object())
