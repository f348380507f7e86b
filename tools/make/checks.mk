# The parts of `make check`, the tools of `make docs`, and the audit of dependencies.

check-python: setup  ## Check Python formatting, lint, types, imports and repository rules
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin
	$(BIN)/lint-imports --no-cache --no-logo
	$(BIN)/python -m tools.check_house

check-crate: setup  ## Check Rust formatting and lint
	cargo fmt --manifest-path native/Cargo.toml --check
	$(CARGO) clippy $(CARGO_FLAGS) --all-targets -- -D warnings

check-go:  ## Check Go formatting, if Go is installed
	@if command -v go >/dev/null; \
		then changes=$$("$$(go env GOROOT)/bin/gofmt" -d benchmarks tests) && test -z "$$changes" || { echo "$$changes"; exit 1; }; \
		else echo "there is no go: the Go code is not checked" >&2; fi

# These tools have a folder of their own, because .ci/run may make `check` and `clients` at the same time.
JS_TOOLS := .venv-js
JS_BIN := $(JS_TOOLS)/node_modules/.bin
DEMO_PAGES := src/riverbus/runtime/pusher/static
DEMO_SCRIPTS := $(patsubst $(DEMO_PAGES)/%,$(JS_TOOLS)/%.mjs,$(wildcard $(DEMO_PAGES)/*.html))

$(JS_TOOLS)/.installed: $(wildcard tools/js/package*.json)
	@command -v npm >/dev/null || { echo "The checks of JavaScript need npm, and Node.js 26 or newer" >&2; exit 1; }
	@mkdir -p $(JS_TOOLS)
	cp $^ $(JS_TOOLS)/
	cd $(JS_TOOLS) && $(NPM_CI)
	@touch $@

# The linter reads no HTML. It gets a page's script, with the same line numbers.
$(JS_TOOLS)/%.mjs: $(DEMO_PAGES)/% | $(JS_TOOLS)/.installed
	@awk '/<\/script>/ { inside = 0 } { print inside ? $$0 : "" } /<script/ { inside = 1 }' $< > $@

check-js: $(JS_TOOLS)/.installed $(DEMO_SCRIPTS)  ## Check JavaScript lint and types
	$(JS_BIN)/oxlint --deny-warnings --report-unused-disable-directives benchmarks examples src tests $(DEMO_SCRIPTS)
	$(JS_BIN)/tsc --project tools/js/tsconfig.json
	$(JS_BIN)/tsc --project tools/js/tsconfig.console.json

DOCS_TOOLS := .venv-docs

$(DOCS_TOOLS)/.installed: tools/site/requirements.lock
	$(PYTHON) -m venv --clear $(DOCS_TOOLS)
	$(DOCS_TOOLS)/bin/python -m pip install --quiet --disable-pip-version-check --requirement $<
	@touch $@

check-workflows: $(PEERS)/actionlint/bin/actionlint  ## Lint .github/workflows
	PATH="$(CURDIR)/$(<D):$$PATH" actionlint

# Both tools fetch their advisories from the internet. The package for JavaScript has no dependencies.
AUDIT := $(PEERS)/audit
PIP_AUDIT := pip-audit>=2.9,<3
CARGO_AUDIT := cargo-audit@^0.22

audit:  ## Look for known vulnerabilities in the locked dependencies
	$(PYTHON) -m venv $(AUDIT)
	$(AUDIT)/bin/python -m pip install --quiet --disable-pip-version-check '$(PIP_AUDIT)'
	cargo install --quiet --locked --root $(AUDIT) '$(CARGO_AUDIT)'
	$(AUDIT)/bin/pip-audit --disable-pip --no-deps --requirement requirements.lock; python=$$?; \
		$(AUDIT)/bin/cargo-audit audit --file native/Cargo.lock && exit $$python

lock: setup  ## Lock the newest versions that pyproject.toml allows; commit the result
	$(BIN)/python -m tools.lock
