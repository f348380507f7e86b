# Packages and images, and the tests of upgrades, of other Python versions and of deployment files.

# Both wheels are built from the source distribution. Zig links the native one for the glibc of 2018 and later.
ZIG := ziglang==0.17.1

$(VENV)/.zig: | $(VENV)/.python
	$(BIN)/python -m pip install --quiet --disable-pip-version-check $(ZIG)
	@touch $@

wheel: setup $(VENV)/.zig  ## Build the release packages in dist/, and test them with each installed Python
	rm -rf dist
	PATH="$(CURDIR)/$(BIN):$$PATH" CARGO_TARGET_DIR="$(CURDIR)/native/target" MATURIN_NO_MISSING_BUILD_BACKEND_WARNING=1 \
		maturin build --release --locked --sdist --zig --compatibility manylinux_2_28 --out dist
	$(BIN)/python -m pip wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation --no-cache-dir \
		--config-settings native=false --wheel-dir dist dist/*.tar.gz
	$(PYTEST) -m long -v tests/deploy/test_packages.py

# The previous release, from which a rolling upgrade starts. It is identified by commit because there are no tags yet.
# Its build reuses our compiled Rust crates.
PREVIOUS := .venv-previous
PREVIOUS_COMMIT := 1f9f977d
OLD_RELEASE := $(PREVIOUS)/.built-$(PREVIOUS_COMMIT)

$(OLD_RELEASE): | $(VENV)/.python
	rm -rf $(@D)
	mkdir $(@D)
	@# --touch: with their old dates, cargo would take these sources for built.
	git archive $(@F:.built-%=%) | tar --extract --touch --directory $(@D)
	if [ -d native/target/quick ]; then cp -a --parents native/target/quick $(@D); fi
	$(MAKE) --directory $(@D) .venv/.built PYTHON=$(PYTHON)
	@touch $@

# Tests a rolling upgrade and a rollback, and runs each release's command line against the other release's nodes.
# It also runs the previous release's clients and the programs of its manual, and opens the data of older releases.
upgrade: setup clients $(OLD_RELEASE)  ## Build the previous release, and test a rolling upgrade from it
	$(PYTEST) -m long -s tests/upgrade
	$(PYTEST) tests/upgrade/test_old_directories.py tests/golden

# pip can't resolve to the lowest versions, so uv does. The package itself is the one that `setup` built in place.
LOWEST := .venv-lowest
UV := uv==0.14.1

lowest: setup  ## Run the quick tests with the lowest allowed dependency versions
	$(BIN)/python -m venv --clear $(LOWEST)
	$(LOWEST)/bin/python -m pip install --quiet --disable-pip-version-check $(UV)
	$(LOWEST)/bin/uv pip install --quiet --python $(LOWEST) --resolution lowest-direct \
		--requirements pyproject.toml --all-extras --group dev
	cp -r $(VENV)/lib/python*/site-packages/riverbus* $(LOWEST)/lib/python*/site-packages/
	$(LOWEST)/bin/python -m pytest -m 'not full and not long' $(PYTEST_FLAGS)

# Other Pythons, from conda-forge. One build of the crate serves them all. Delete the folder to get a newer "newest".
NEWEST := .venv-newest
IMAGE_PYTHON := $(shell sed -n 's/^FROM .*python:\([0-9.]*\).*/\1/p' deploy/Dockerfile)

$(PYTHONS)/%/bin/python:
	@test -n "$(MAMBA)" || { echo "Other Pythons come from conda-forge: install micromamba, mamba or conda" >&2; exit 1; }
	$(MAMBA) create --yes --override-channels --channel conda-forge --prefix $(CURDIR)/$(PYTHONS)/$* \
		'python$(if $(filter newest,$*),>=3.15,=$*)' >/dev/null
	@$@ --version

newest-wheel: setup $(CLIENTS)/.node $(PYTHONS)/newest/bin/python  ## Start a TLS cluster from a wheel on the newest Python
	$(PYTEST) tests/deploy/test_pythons.py $(PYTEST_FLAGS)

# These need podman, and root.
IMAGE_PROGRAMS := $(PYTHONS)/$(IMAGE_PYTHON)/bin/python $(PEERS)/docker-compose/bin/docker-compose $(PEERS)/weed/bin/weed
IMAGE_NEEDS := setup $(CLIENTS)/.node $(IMAGE_PROGRAMS)

image-from-wheel: $(IMAGE_NEEDS)  ## Build the image from the compiled extension, and test the guides' containers
	$(PYTEST) tests/deploy/test_image.py $(PYTEST_FLAGS)

image-from-source: $(IMAGE_NEEDS)  ## Build the image as a fresh clone does, and also run the long container tests
	$(PYTEST) -m long tests/deploy/test_image.py -k from_source $(PYTEST_FLAGS)

# Installs the newest dependencies instead of the locked ones. The package is the one that `setup` built in place.
newest: setup $(PYTHONS)/newest/bin/python  ## Run the quick tests on the newest Python
	$(PYTHONS)/newest/bin/python -m venv --clear $(NEWEST)
	$(NEWEST)/bin/python -m pip install --quiet --disable-pip-version-check --group dev --group pure \
		--editable '.[server]' --config-settings native=false
	@$(NEWEST)/bin/python -m compileall -q src
	$(NEWEST)/bin/python -m pytest $(TIER_FLAGS) -m 'not full and not long'

# Programs from conda-forge, each in a folder of its name.
PACKAGE_helm := kubernetes-helm>=4.1,<5
PACKAGE_docker-compose := docker-compose>=5.5,<5.6
PACKAGE_actionlint := actionlint>=1.7,<2
PACKAGE_weed := seaweedfs>=4.18,<4.19
# For soketi, whose native module exists for no later version.
PACKAGE_node := nodejs>=20,<21

$(PEERS)/helm/bin/helm $(PEERS)/actionlint/bin/actionlint $(PEERS)/docker-compose/bin/docker-compose $(PEERS)/weed/bin/weed $(PEERS)/node/bin/node:
	@test -n "$(MAMBA)" || { echo "$(@F) comes from conda-forge: install micromamba, mamba or conda" >&2; exit 1; }
	$(MAMBA) create --yes --override-channels --channel conda-forge --prefix $(CURDIR)/$(PEERS)/$(@F) '$(PACKAGE_$(@F))' >/dev/null

test-programs: helm $(PEERS)/.valkey $(PEERS)/node/bin/node $(IMAGE_PROGRAMS) $(PYTHONS)/newest/bin/python  ## Install the servers, tools and Pythons that the full tier runs

helm: $(PEERS)/helm/bin/helm  ## Install Helm, for the chart's tests and `python -m tools.manifests`

mysql: $(PEERS)/mysql/bin/mysqld  ## Install MySQL, for the outbox's tests. Without it, they use the other databases

$(PEERS)/mysql/bin/mysqld:
	@if [ -n "$(MAMBA)" ]; \
		then $(MAMBA) create --yes --override-channels --channel conda-forge --prefix $(CURDIR)/$(PEERS)/mysql 'mysql-server=8.4' >/dev/null; \
		else echo "MySQL is not installed, because that needs micromamba, mamba or conda: its tests will be skipped" >&2; fi

$(PEERS)/kube-apiserver/bin/kube-apiserver:
	@test -n "$(MAMBA)" || { echo "$(@F) comes from conda-forge: install micromamba, mamba or conda" >&2; exit 1; }
	$(MAMBA) create --yes --override-channels --channel conda-forge --prefix $(CURDIR)/$(PEERS)/$(@F) \
		'kubernetes-server>=1.31,<2' 'kubernetes-client>=1.31,<2' 'etcd>=3.4,<4' >/dev/null

kubernetes: setup helm $(PEERS)/kube-apiserver/bin/kube-apiserver  ## Install and upgrade the chart and the manifests on a real API server
	$(PYTEST) -m long tests/deploy/test_api_server.py $(PYTEST_FLAGS)
