# The everyday targets. `make help-all` also lists those in tools/make/, and `.ci/run` runs everything that CI does.

# The order matters: a file's prerequisites use the variables of the files before it.
include $(addprefix tools/make/, environment.mk clients.mk tests.mk checks.mk benchmarks.mk release.mk)

.PHONY: $(shell sed -n 's/^\([a-z-]*\):.*/\1/p' $(MAKEFILE_LIST))
.DEFAULT_GOAL := setup

run: $(VENV)/.built  ## Start a three-node cluster on this machine
	@$(BIN)/riverbus dev --nodes 3

test: bytecode  ## Run quick tests of every layer and feature, including a real failover
	@$(TIER) -m 'not full and not long' $(QUICK_PATHS)

chat: $(VENV)/.built $(CHAT_NEEDS)  ## Start the example AI chat; BACKEND=python uses Pydantic AI
	@cp -R src/riverbus/js/. examples/chat/node_modules/riverbus
	@npm run --silent --prefix examples/chat build
	@PATH="$(CURDIR)/$(BIN):$$PATH" PYTHONPATH=$(CLIENTS)/ai node examples/chat/start.mjs $(BACKEND)

shop: setup  ## Start the example Django shop, with SQLite and one node
	@$(BIN)/python examples/shop/start.py

# Two jobs, so that pip installs packages while cargo compiles.
setup:  ## Create .venv, install all packages and build the Rust extension
	@$(MAKE) --no-print-directory --silent --jobs 2 $(VENV)/.built $(VENV)/.installed

check: setup  ## Check formatting, lint, types and the repository's own rules
	@$(MAKE) --no-print-directory --jobs 2 check-python check-crate check-js check-go

docs: $(DOCS_TOOLS)/.installed  ## Build the manual as a searchable site in build/docs/site; fails on a broken link
	$(DOCS_TOOLS)/bin/python -m tools.site.pages
	$(DOCS_TOOLS)/bin/zensical build --strict --config-file build/docs/mkdocs.yml
	@echo "To read it: python3 -m http.server --bind 127.0.0.1 --directory build/docs/site"

clean:  ## Remove environments, builds and caches
	rm -rf $(VENV) $(CLIENTS) $(PEERS) $(PREVIOUS) $(LOWEST) $(NEWEST) $(PYTHONS) $(JS_TOOLS) $(DOCS_TOOLS) native/target src/riverbus/_native*.so .mypy_cache .ruff_cache .pytest_cache

LIST_TARGETS := awk -F ':.*\#\# ' 'FNR == 1 && NR > 1 { print "\n" FILENAME } /^[a-z-]+:.*\#\# / { printf "make %-18s %s\n", $$1, $$2 }'

help:  ## List these targets
	@$(LIST_TARGETS) Makefile

help-all:  ## List all targets, including the slower tests, benchmarks and releases
	@$(LIST_TARGETS) $(MAKEFILE_LIST)
