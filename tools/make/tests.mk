# The test tiers and the long test runs. docs/develop/testing.md describes them.

# Three workers keep two cores busy, because tests with real nodes often wait.
TEST_JOBS ?= 3
ORDER = $(addprefix --slowest-first=,$(wildcard tests/durations/$@.csv))
TIER_FLAGS = -n $(TEST_JOBS) --dist loadfile --no-loadscope-reorder $(ORDER) --file-durations=build/durations/$@.csv $(PYTEST_FLAGS)
TIER = $(PYTEST) $(TIER_FLAGS)
# Tests and lints of the crate reuse the dependencies of the quick build. The crate itself gets Rust's checks at run time.
# On Apple silicon, that build has left a protoc. The tests link libpython, and take the system's if ours is missing.
OUR_PYTHON := $(CURDIR)/$(BIN)/python
LINKED_PYTHON = $(firstword $(foreach python,$(OUR_PYTHON) $(SYSTEM_PYTHON),$(shell $(python) tools/linkable_python.py 2>/dev/null)) $(OUR_PYTHON))
CARGO = MAKEFLAGS= $(addprefix PROTOC=$(CURDIR)/,$(wildcard $(BIN)/protoc)) PYO3_PYTHON=$(LINKED_PYTHON) CFLAGS="$(QUICK_CFLAGS)" cargo
CARGO_FLAGS = --manifest-path native/Cargo.toml --locked --quiet --profile quick \
	$(addprefix --config profile.quick.package.riverbus-native.,opt-level=0 debug-assertions=true overflow-checks=true)

# The quick tests are selected by path, because each worker would need many seconds just to import all tests.
QUICK_PATHS := $(shell grep ^tests tests/quick.txt)

test-rest: bytecode  ## Run the quick tests that `make test` leaves out
	@$(TIER) -m 'not full and not long' $(addprefix --ignore=,$(QUICK_PATHS))

test-crate: setup  ## Run the Rust tests
	$(CARGO) test $(CARGO_FLAGS)

# A test is skipped without a program that it needs. .ci/install installs those of this tier.
test-full: bytecode test-crate  ## Run the Rust tests, the slower tests, and the tests that need other programs
	$(TIER) -m 'full and not variation and not seeded_bug and not long'

test-variations: bytecode peers mysql old-clients  ## Test other shard counts, databases, programs and format versions, the benchmarks and the packages
	$(TIER) -m 'variation and not seeded_bug and not long'

seeded-bugs: bytecode  ## Check that the simulator finds every planted bug
	$(TIER) --dist load -m seeded_bug tests/sim

# A copy of the package, with the crate and Lua under AddressSanitizer. It needs Linux and GCC. Rust's flags for it are
# not stable, hence RUSTC_BOOTSTRAP. Python frees little at its exit, so leaks are not reported.
SANITIZED := build/sanitized
LUA_TESTS := $(wildcard tests/core/sessions/test_lua*.py tests/core/handlers/test_*script*.py tests/core/handlers/test_functions.py) \
	tests/clients/test_script_libraries.py

# Fake stacks are off, because the recursion guard measures the depth by the address of a local variable.
ASAN_OPTIONS := detect_leaks=0:detect_stack_use_after_return=0
sanitize: setup  ## Run the Lua tests under AddressSanitizer
	RUSTC_BOOTSTRAP=_native $(CARGO) rustc $(CARGO_FLAGS) --config profile.quick.package.riverbus-native.strip=false \
		--features sanitize,pyo3/extension-module -- -Zsanitizer=address -Zexternal-clangrt
	rm -rf $(SANITIZED)
	mkdir -p $(SANITIZED)
	cp -Rp src/riverbus $(SANITIZED)
	cp native/target/quick/lib_native.so $(SANITIZED)/riverbus/_native.*.so
	PYTHONPATH=$(CURDIR)/$(SANITIZED) LD_PRELOAD=$$(gcc -print-file-name=libasan.so) ASAN_OPTIONS=$(ASAN_OPTIONS) \
		$(PYTEST) --capture=sys -m 'not variation and not long' $(LUA_TESTS) $(PYTEST_FLAGS)

# SEED=N repeats a run.
SEED := $(shell date +%s)
SEEDS := 1000

new-seeds: bytecode  ## Run the simulator, malformed input and property tests with a new seed
	@echo "To repeat this: make new-seeds SEED=$(SEED)"
	TEST_SEED=$(SEED) $(TIER) --dist load -m 'not variation and not long' tests/sim/test_seeds.py tests/malformed
	TEST_SEED=$(SEED) $(TIER) --hypothesis-seed=$(SEED) -m 'hypothesis and not variation and not long'
	$(BIN)/riverbus sim --seed $(SEED) --seeds $(SEEDS) --chaos 5 --json

sim: setup  ## Simulate 2,000 clusters
	$(BIN)/riverbus sim --seed 1 --seeds 2000 --chaos 90

storm: setup  ## Run the long forms of all fault tests, for over an hour
	$(BIN)/riverbus sim --seed 1 --seeds 100000 --minutes 33 --json
	$(MAKE) --jobs 2 storage malformed
	$(PYTEST) -m long -s --timeout 1800 tests/faults tests/core tests/sim tests/bridge tests/cli

# Up to five nodes hold the messages in memory.
full-size: optimised $(PEERS)/weed/bin/weed  ## Test membership changes and a restore with 1 GiB of messages
	$(BIN)/python -m tests.faults.full_size
	$(BIN)/python -m benchmarks.backup
	$(BIN)/python -m benchmarks.stored_backups

soak: setup  ## Check one node for leaks during 15 minutes of client churn
	$(BIN)/python -m tests.faults.soak

storage: setup  ## Inject thousands of power failures and flipped bits
	$(PYTEST) -m long -s tests/storage

malformed: setup  ## Feed a million malformed inputs to each parser
	$(BIN)/python -m tests.malformed

# WSTEST is the program of the package autobahntestsuite, which needs Python 2.7.
WSTEST ?= wstest
autobahn: setup  ## Run the Autobahn WebSocket test suite
	$(BIN)/python -m tests.autobahn $(WSTEST)

fuzz: setup  ## Compare Riverbus with its models, using the interface fuzzer
	$(PYTEST) tests/fuzz
	$(BIN)/python -m tests.wire.redis.fuzz_reader 60
