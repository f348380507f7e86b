# Third-party clients and applications that the full test tier runs against Riverbus.

# Python clients get their own environment. Clients in other languages are installed only if their package manager exists.
NPM_CI_ONCE := npm ci --no-audit --no-fund --ignore-scripts --loglevel=error
# npm does not retry a download whose connection is reset midway. A second run takes the other packages from its cache.
NPM_CI := { $(NPM_CI_ONCE) || $(NPM_CI_ONCE); }
REDIS_5 := redis==5.2.1  # for broadcaster 0.3.1, which loses its first subscriber with redis-py 8 even on Redis

clients: $(addprefix $(CLIENTS)/., python queues arq ai node programs site vite axe chat go asynq mobile php ruby suites)  ## Install the third-party clients and applications that the full tier runs

old-clients: $(addprefix $(CLIENTS)/., ai-oldest ai-oldest-guarded)  ## Install the oldest supported AI frameworks, for `make test-variations`

$(CLIENTS)/.python: tests/clients/requirements.lock
	$(PYTHON) -m venv $(CLIENTS)
	$(CLIENTS)/bin/python -m pip install --quiet --disable-pip-version-check --requirement $<
	$(CLIENTS)/bin/python -m pip install --quiet --disable-pip-version-check --no-deps --upgrade \
		--target $(CLIENTS)/redis5 $(REDIS_5)
	@touch $@

$(CLIENTS)/.queues: tests/programs/requirements.lock | $(CLIENTS)/.python
	$(PYTHON) -m venv --clear $(CLIENTS)/queues
	$(CLIENTS)/queues/bin/python -m pip install --quiet --disable-pip-version-check --requirement $<
	@touch $@

$(CLIENTS)/.arq: tests/programs/with_redis_5/requirements.lock
$(CLIENTS)/.ai: tests/ai/requirements.lock
$(CLIENTS)/.ai-oldest: tests/ai/oldest/requirements.lock
$(CLIENTS)/.ai-oldest-guarded: tests/ai/oldest_guarded/requirements.lock
$(addprefix $(CLIENTS)/., arq ai ai-oldest ai-oldest-guarded): $(CLIENTS)/.%: | $(VENV)/.python
	rm -rf $(CLIENTS)/$*
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-deps --requirement $^ --target $(CLIENTS)/$*
	@touch $@

$(CLIENTS)/.node: $(wildcard tests/clients/node/package*.json)
$(CLIENTS)/.programs: $(wildcard tests/programs/node/package*.json)
$(CLIENTS)/.site: $(wildcard tests/programs/site/package*.json)
$(CLIENTS)/.vite: $(wildcard tests/js/project/package*.json)
$(CLIENTS)/.axe: $(wildcard tests/browser/package*.json)
$(CLIENTS)/.chat: $(wildcard examples/chat/package*.json)
$(addprefix $(CLIENTS)/., node programs site vite axe chat): $(CLIENTS)/.%: | $(CLIENTS)/.python
	@mkdir -p $(CLIENTS)/$*
	cp $^ $(CLIENTS)/$*/
	@if command -v npm >/dev/null; \
		then cd $(CLIENTS)/$* && $(NPM_CI); \
		else echo "there is no npm: the Node.js applications are not installed" >&2; fi
	@touch $@

$(CLIENTS)/.go: $(wildcard tests/clients/go/*) | $(CLIENTS)/.python
	@if command -v go >/dev/null; \
		then cd tests/clients/go && go build -o $(CURDIR)/$(CLIENTS)/go-redis .; \
		else echo "there is no go: the Go application is not built" >&2; fi
	@touch $@

$(CLIENTS)/.asynq: $(wildcard tests/programs/go/*) | $(CLIENTS)/.python
	@if command -v go >/dev/null; \
		then cd tests/programs/go && go build -o $(CURDIR)/$(CLIENTS)/asynq .; \
		else echo "there is no go: the application of asynq is not built" >&2; fi
	@touch $@

$(CLIENTS)/.mobile: tests/clients/mobile/pom.xml | $(CLIENTS)/.python
	@rm -rf $(CLIENTS)/mobile
	@if command -v mvn >/dev/null; \
		then mvn --quiet --batch-mode --file $< dependency:copy-dependencies -DoutputDirectory=$(CURDIR)/$(CLIENTS)/mobile; \
		else echo "there is no mvn: Pusher's Java client is not installed" >&2; fi
	@touch $@

$(CLIENTS)/.php: tests/clients/php/composer.json | $(CLIENTS)/.python
	@mkdir -p $(CLIENTS)/php
	@cp $< $(CLIENTS)/php/
	@COMPOSER_ALLOW_SUPERUSER=1 composer install --quiet --no-interaction --working-dir=$(CLIENTS)/php \
		|| echo "without composer and its registry, the PHP library is not installed" >&2
	@touch $@

$(CLIENTS)/.ruby: | $(CLIENTS)/.python
	@gem install --silent --no-document --install-dir $(CLIENTS)/ruby pusher:'~> 2.0' rbnacl:'~> 7.1' \
		|| { rm -rf $(CLIENTS)/ruby; echo "without gem and its registry, the Ruby library is not installed" >&2; }
	@touch $@

# The clients' own test suites come from their source archives, whose hashes pip verifies.
# With `--no-binary :all:`, pip would spend minutes on compiling their build tools.
SUITE_NAMES = $(shell sed -n 's/==.*//p' tests/clients/suites/sources.txt | paste -sd, -)

$(CLIENTS)/.suites: $(wildcard tests/clients/suites/sources.txt tests/clients/suites/tools.lock) | $(CLIENTS)/.python
	rm -rf $(CLIENTS)/suites
	$(CLIENTS)/bin/python -m pip download --quiet --disable-pip-version-check --no-deps --no-binary $(SUITE_NAMES) \
		--require-hashes --requirement tests/clients/suites/sources.txt --dest $(CLIENTS)/suites
	$(CLIENTS)/bin/python -m pip install --quiet --disable-pip-version-check --no-deps \
		--requirement tests/clients/suites/tools.lock --target $(CLIENTS)/suites/tools
	@touch $@

suites: setup clients  ## Run the clients' own test suites, and update docs/reference/commands.md
	$(PYTEST) -m long -s tests/clients/test_own_suites.py
	$(BIN)/python -m tools.reference

# The PHP and Ruby clients and HAProxy come from Debian: haproxy php-cli php-redis php-nrk-predis ruby-redis.
failover: setup clients  ## Run clients in seven languages while nodes are killed, for docs/benchmarks/client-failover.md
	cargo build --release --locked --manifest-path tests/clients/rust/Cargo.toml --target-dir $(CLIENTS)/rust
	mvn --quiet --batch-mode --file tests/clients/java dependency:copy-dependencies -DoutputDirectory=$(CURDIR)/$(CLIENTS)/java
	javac -nowarn -d $(CLIENTS)/java/classes -cp "$(CLIENTS)/java/*" tests/clients/java/Failover.java
	$(PYTEST) -m long -s tests/clients/test_failover.py tests/clients/test_restarts.py

examples/chat/node_modules/.package-lock.json: examples/chat/package-lock.json
	@command -v npm >/dev/null || { echo "The example chat needs npm, and Node.js 26 or newer" >&2; exit 1; }
	@cd examples/chat && $(NPM_CI)

CHAT_NEEDS := examples/chat/node_modules/.package-lock.json $(if $(filter python,$(BACKEND)),setup $(CLIENTS)/.ai)
