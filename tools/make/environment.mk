# The virtual environment, the build of the Rust extension, and the directories that all other files refer to.

VENV := .venv
BIN := $(VENV)/bin
OPTIMISED := $(VENV)/.optimised
PYTEST := $(BIN)/python -m pytest

# Third-party programs are installed apart from .venv, so that they cannot change its packages.
CLIENTS := .venv-clients
PEERS := .venv-peers
PYTHONS := .venv-pythons
MAMBA ?= $(shell command -v micromamba || command -v mamba || command -v conda)

# Prefer the distribution's Python if it is new enough and can create environments. It is built with profile-guided
# optimization. Without that, as with pyenv, a publish takes 1.3 times as long.
SYSTEM_PYTHON := /usr/bin/python3
PYTHON ?= $(or $(shell $(SYSTEM_PYTHON) tools/usable_python.py 2>/dev/null),python3)
NATIVE := native/Cargo.toml native/Cargo.lock native/build.rs $(shell find native/lua native/src -type f ! -name '.*')

# Tests start many processes, and without bytecode files each one would compile its modules again.
unexport PYTHONDONTWRITEBYTECODE

# Each step prints what it is doing, because the first build takes a few minutes.
$(VENV)/.python:
	@echo "Making $(VENV) with $(PYTHON)"
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 15))' \
		|| { echo "Riverbus needs Python 3.15 or newer: make setup PYTHON=python3.15" >&2; exit 1; }
	@$(PYTHON) -m venv $(VENV)
	@touch $@

$(VENV)/.runs: requirements-run.lock | $(VENV)/.python
	@echo "Installing the $$(grep -c == $<) Python packages that running needs"
	@$(BIN)/python -m pip install --quiet --disable-pip-version-check --requirement $<
	@touch $@

# The Raft log links LZ4 but never compresses. LZ4's C code ignores the cargo profile, and its forced inlining takes 14 s.
QUICK_CFLAGS = $(CFLAGS) -DLZ4_FORCE_INLINE=static
# Without MAKEFLAGS, cargo chooses the number of its jobs by itself.
BUILD := MAKEFLAGS= $(BIN)/python -m tools.build

# maturin builds the crate and installs the package in place: Python files need no further step.
$(VENV)/.built: $(VENV)/.runs pyproject.toml $(NATIVE)
	@command -v cargo >/dev/null \
		|| { echo "The native crate needs cargo, of Rust 1.100 or newer: https://rustup.rs" >&2; exit 1; }
	@$(if $(wildcard $(OPTIMISED)),$(BUILD) release,CFLAGS="$(QUICK_CFLAGS)" $(BUILD) quick)
	@touch $@

# The choice persists until `make quick`, so that rebuilding after a change to the Rust code cannot distort a benchmark.
optimised: | $(VENV)/.python  ## Build the Rust extension with release optimizations, as in wheels and benchmarks
	@test -e $(OPTIMISED) || rm -f $(VENV)/.built
	@touch $(OPTIMISED)
	@$(MAKE) --no-print-directory setup

quick:  ## Switch back to the build that compiles quickly
	@rm -f $(OPTIMISED) $(VENV)/.built
	@$(MAKE) --no-print-directory setup

$(VENV)/.installed: $(VENV)/.runs requirements.lock
	@echo "Installing the Python packages that tests and checks need"
	@$(BIN)/python -m pip install --quiet --disable-pip-version-check --requirement requirements.lock
	@touch $@

bytecode: setup  ## Compile the package to bytecode
	@$(BIN)/python -m compileall -q -j 0 src
