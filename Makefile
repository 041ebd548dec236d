# All targets share the virtual environment .venv, which is rebuilt when its inputs change. `make help` lists them.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
DEMO_READY := $(VENV)/.demo-ready
READY := $(VENV)/.ready
SEEDS ?= 1 2 3 4 5 6 7 8 9 10
NIGHT ?= 60m
JOBS ?= 2
FUZZ ?= $(basename $(notdir $(wildcard tests/fuzz/targets/*.py)))
FUZZ_SECONDS ?= 600
NEWEST_PYTHON := 3.14
# The quick tests use about 150 s. The set-up and the collection need another 90, and two cores have 360 in three minutes.
TEST_CPU_SECONDS ?= 190

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.NOTPARALLEL:
MAKEFLAGS += --no-print-directory
# If this were set, each of the hundreds of processes that the tests start would compile the project again.
export PYTHONDONTWRITEBYTECODE :=
# The AWS clients of the tests must not look for a metadata server.
export AWS_EC2_METADATA_DISABLED := true
# `make programs` puts those that Debian lacks here.
export PATH := $(PATH):$(CURDIR)/build/ci/bin

.PHONY: help setup demo test test-long test-experiments test-walkthroughs test-adapters test-extended
.PHONY: test-extended-alone test-newest-python programs release-check test-all test-compatibility test-java-go
.PHONY: test-real-servers build-java-go build-real-servers java-tools go-tools node-tools postgis
.PHONY: test-stream-processors test-container container-image test-lowest static check format-check fmt lint types
.PHONY: contracts generated proto reference site golden transcripts chaos chaos-night sim-night fuzz bench clean

help: ## list the targets
	@sed -n -E 's/^([a-z-]+):.*## (.*)$$/\1|\2/p' $(MAKEFILE_LIST) | while IFS='|' read -r name what; do printf '%-23s %s\n' "$$name" "$$what"; done

SETUP_INPUTS := requirements.txt pyproject.toml tenfold/old_names.py

# Installs Tenfold and the pinned packages. $(1) are options of the script.
define install
	@[ "$$(uname -s)" = Linux ] || { echo "Tenfold needs Linux; run it in a Linux container or virtual machine." >&2; exit 1; }
	@$(PYTHON) -c 'import sys; sys.exit(0 if sys.version_info >= (3, 11) else "Python 3.11 or newer is needed; run make PYTHON=...")'
	@echo "setup: installing Tenfold and the pinned packages into $(VENV), hashes checked"
	@$(PYTHON) .ci/install.py $(VENV) $(1)
	@touch $@
endef

$(DEMO_READY): $(SETUP_INPUTS)
	$(call install,--demo)

$(READY): $(SETUP_INPUTS)
	$(call install)

setup: $(READY) ## build .venv from requirements.txt
	@echo "setup: ready; the command is $(BIN)/tenfold"

demo: $(firstword $(wildcard $(READY)) $(DEMO_READY)) ## kill nodes and lock holders under load, then run a ticket shop under faults
	@$(BIN)/tenfold demo

programs: ## install the servers and clients that the long tests use (needs root on Debian, and micromamba)
	@.ci/programs

# tests/stages.py assigns each test to a stage. TESTS holds further options of pytest, such as TESTS="-k lock".
PYTEST_OPTIONS := -p tests.stages $(TESTS)
PYTEST := $(BIN)/python -m pytest --durations 10 $(PYTEST_OPTIONS)

# Tests that use Hypothesis are long. Its plugin would still parse every imported module in each worker, for constants.
QUICK := $(PYTEST_OPTIONS) --stage quick --ignore-slow-files -p no:hypothesispytest

# Each worker imports every test, and three keep two cores busy. The long tests wait more, so they get four.
test: $(READY) ## run the quick tests, and compare their CPU time with its budget
	@$(BIN)/python -m pytest -n 3 $(QUICK) -p tests.cpu_budget --cpu-budget $(TEST_CPU_SECONDS)

test-experiments: $(READY) ## run the experiments on durability, lock expiry and the upgrade from the last release
	@$(PYTEST) --stage experiments tests/process

test-long: $(READY) ## run the long tests: sweeps of seeds, and real clusters under load and faults
	@$(PYTEST) --stage long -n 4

test-walkthroughs: $(READY) ## run the README, the demo, the failover tutorial, and unchanged clients across a node kill
	@$(PYTEST) --stage walkthroughs

test-adapters: $(READY) ## find a race through the test client of each web framework; installs their pinned versions
	@UV_CONSTRAINT=$(CURDIR)/tests/compatibility/suites/constraints.txt $(PYTEST) --stage adapters tests/compatibility

test-extended: $(READY) ## run more seeds, older releases' data and slow scenarios
	@$(PYTEST) --stage extended -n 4

test-extended-alone: $(READY) ## run the extended tests that need the whole machine: experiments, upgrades and benchmarks
	@$(PYTEST) --stage extended-alone

test-all: test-experiments test test-long test-walkthroughs test-extended test-extended-alone ## run the tests that need no further environment

NEWEST := build/ci/venv-$(NEWEST_PYTHON)
test-newest-python: ## run the quick tests on the newest supported Python
	@python=$$(.ci/programs python $(NEWEST_PYTHON)) && "$$python" .ci/install.py $(NEWEST)
	@$(NEWEST)/bin/python -m pytest -n 3 $(QUICK)

COMPATIBILITY := build/compatibility
CONDA_TOOLS := $(CURDIR)/$(COMPATIBILITY)/tools
$(CONDA_TOOLS)/.ready:
	@echo "setup: MinIO, OpenTofu and its AWS provider"
	@micromamba create --quiet --yes --prefix $(@D) --channel conda-forge minio-server opentofu terraform-provider-aws
	@touch $@

test-compatibility: export PATH := $(PATH):$(CONDA_TOOLS)/bin
test-compatibility: export TERRAFORM_PROVIDER_MIRROR ?= $(CONDA_TOOLS)/plugins
test-compatibility: node-tools postgis $(CONDA_TOOLS)/.ready ## run the quick starts of third-party libraries and tools across a node kill (needs npm and micromamba)
	@$(MAKE) VENV=$(COMPATIBILITY)/venv $(COMPATIBILITY)/venv/.ready
	@for version in 3.9 3.11 3.13; do .ci/programs python $$version >/dev/null; done
	@echo "setup: the libraries of tests/compatibility"
	@$(COMPATIBILITY)/venv/bin/pip --disable-pip-version-check install --quiet $(addprefix -r ,$(wildcard tests/compatibility/*/requirements.txt))
	@npm install --silent --no-package-lock --install-links --prefix $(COMPATIBILITY) $(addprefix ./,$(dir $(wildcard tests/compatibility/*/package.json)))
	@NODE_PATH=$(CURDIR)/$(COMPATIBILITY)/node_modules $(COMPATIBILITY)/venv/bin/python -m pytest $(PYTEST_OPTIONS) --stage compatibility tests/compatibility

# tests/languages/programs.py describes the projects. ONLY="redis aws" chooses folders.
LANGUAGES := build/languages
ONLY ?= *
LANGUAGE_FOLDERS := $(filter-out %/__pycache__/,$(wildcard $(ONLY:%=tests/languages/%/)))
built = $(patsubst tests/languages/%/,$(LANGUAGES)/%/.built,$(dir $(wildcard $(addsuffix $(1),$(LANGUAGE_FOLDERS)))))
sources = $(shell find tests/languages/$(1) tests/languages/quickstart -name '$(2)')
ONLY_EXISTS = @[ -n "$(LANGUAGE_FOLDERS)" ] || { echo "ONLY=$(ONLY) names no folder of tests/languages." >&2; exit 1; }

# Installs the Debian package $(2), unless the program $(1) is on the PATH.
define require
	@command -v $(1) >/dev/null || { [ "$$(id -u)" = 0 ] && apt-get update -qq && apt-get install --yes -qq $(2); } || \
	  { echo "These tests need $(1). Install it, on Debian as the package $(2)." >&2; exit 1; }
endef

java-tools:
	$(call require,javac,default-jdk-headless)
	$(call require,mvn,maven)

node-tools:
	$(call require,npm,npm)

postgis:
	@compgen -G '/usr/share/postgresql/*/extension/postgis.control' >/dev/null || \
	  { [ "$$(id -u)" = 0 ] && apt-get update -qq && apt-get install --yes -qq --no-install-recommends postgresql-postgis; } || \
	  { echo "These tests need PostGIS. Install it, on Debian as the package postgresql-postgis." >&2; exit 1; }

# From version 1.21, Go fetches the newer toolchain that a module asks for.
go-tools:
	$(call require,go,golang-go)
	@go env GOTOOLCHAIN | grep -q . || { echo "These tests need Go 1.21 or newer, but this is $$(go version)." >&2; exit 1; }

.PRECIOUS: $(LANGUAGES)/%/classpath
$(LANGUAGES)/%/classpath: tests/languages/%/pom.xml | java-tools
	@echo "setup: the jars of tests/languages/$*"
	@mvn --batch-mode --quiet --file $< org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath -Dmdep.outputFile=$(CURDIR)/$@
	@touch $@

.SECONDEXPANSION:
# The tag spares Google's storage client the packages of a gRPC transport that it does not use by default.
$(LANGUAGES)/%/go/.built: tests/languages/%/go/go.mod $$(call sources,$$*/go,*.go) | go-tools
	@echo "setup: compiling tests/languages/$*/go"
	@go build -C $(<D) -p 1 -tags disable_grpc_modules -o $(CURDIR)/$(@D)/ ./...
	@touch $@

$(LANGUAGES)/%/node/.built: tests/languages/%/node/package.json | node-tools
	@echo "setup: the packages of tests/languages/$*/node"
	@mkdir -p $(@D) && cp $< $(@D)/
	@npm install --prefix $(@D) --silent --ignore-scripts --no-audit --no-fund
	@touch $@

# Debian's packages of gems need neither RubyGems nor a compiler.
$(LANGUAGES)/%/ruby/.built: tests/languages/%/ruby/debian-packages.txt
	@dpkg --status $$(cat $<) >/dev/null 2>&1 || \
	  { [ "$$(id -u)" = 0 ] && apt-get update -qq && apt-get install --yes -qq --no-install-recommends $$(cat $<); } || \
	  { echo "These tests need the Debian packages" $$(cat $<) >&2; exit 1; }
	@mkdir -p $(@D) && touch $@

# Their dependencies are in $(VENV) already.
$(LANGUAGES)/%/python/.built: tests/languages/%/python/requirements.txt
	@echo "setup: the packages of tests/languages/$*/python"
	@$(BIN)/pip --disable-pip-version-check install --quiet --no-deps --upgrade --target $(@D) -r $<
	@touch $@

$(LANGUAGES)/%/.built: $(LANGUAGES)/%/classpath $$(call sources,$$*,*.java) | java-tools
	@echo "setup: compiling tests/languages/$*"
	@rm -rf $(@D)/classes
	@javac -J-XX:TieredStopAtLevel=1 -encoding UTF-8 -proc:none -cp "$$(cat $<)" -d $(@D)/classes $(filter %.java,$^)
	@touch $@

build-java-go: $(call built,java/pom.xml) $(call built,go/go.mod) $(call built,node/package.json) $(call built,python/requirements.txt) $(call built,ruby/debian-packages.txt)
	$(ONLY_EXISTS)

build-real-servers: $(call built,server/pom.xml) $(call built,java/pom.xml)
	$(ONLY_EXISTS)

test-java-go: $(READY) build-java-go ## run the quick starts of Java and Go clients across a node kill; ONLY=redis chooses a folder
	@$(PYTEST) --stage java-go $(LANGUAGE_FOLDERS)

test-real-servers: $(READY) build-real-servers ## compare Tenfold with real servers, most of them from Maven's jars; ONLY=kafka chooses a folder
	@$(PYTEST) --stage real-servers $(LANGUAGE_FOLDERS)

# Each gets its own environment, because Flink's dependencies conflict with Tenfold's.
build/stream-processors/%/.ready: examples/%/requirements.txt examples/%/pom.xml | java-tools
	@echo "setup: the packages and the Kafka connector of examples/$*"
	@$(PYTHON) -m venv --clear $(@D)
	@$(@D)/bin/pip --disable-pip-version-check install --quiet --no-compile -r $<
	@mvn --batch-mode --quiet --file examples/$*/pom.xml org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies \
	  -DoutputDirectory=$(CURDIR)/$(@D)/jars
	@touch $@

test-stream-processors: $(READY) $(patsubst %,build/stream-processors/%/.ready,spark flink) ## run the Spark and Flink examples across kills (needs Java 17, Maven and Python 3.11)
	@$(PYTEST) --stage stream-processors tests/stream_processors

CONTAINER := $(CURDIR)/build/container
CONTAINER_PACKAGES := buildah iproute2 iptables mmdebstrap podman runc
# The images stay out of the host's own store. The driver vfs also works inside a container or a sandbox.
CONTAINER_STORE := --root $(CONTAINER)/images --runroot $(CONTAINER)/run --storage-driver vfs

# A base image that needs no registry. It trusts the host's own certificate authorities, as a package mirror may require.
$(CONTAINER)/base.tar:
	@echo "setup: the container tools, and a Debian base image"
	@dpkg --status $(CONTAINER_PACKAGES) >/dev/null 2>&1 || { apt-get update -qq && apt-get install --yes -qq $(CONTAINER_PACKAGES); }
	@mkdir -p $(@D)
	@mmdebstrap --quiet --variant=minbase --customize-hook='copy-in /usr/local/share/ca-certificates /usr/local/share' trixie $@

container-image: $(CONTAINER)/base.tar
	@podman $(CONTAINER_STORE) import --quiet $< localhost/debian-base
	@buildah $(CONTAINER_STORE) build --isolation chroot --format docker --build-arg BASE=localhost/debian-base \
	  --file deploy/Dockerfile --ignorefile deploy/Dockerfile.dockerignore --tag tenfold .
	@buildah $(CONTAINER_STORE) rmi --prune

# In a network namespace, the published ports cannot collide with the host's servers.
test-container: $(READY) container-image ## build the container image and run docs/guides/containers.md in it (needs root on Debian)
	@CONTAINER_STORE='$(CONTAINER_STORE)' unshare --net sh -c 'ip link set lo up && $(PYTEST) --stage container tests/container'

LOWEST := build/lowest
test-lowest: $(READY) ## run the quick tests with every direct dependency at its lower bound (needs Python 3.11)
	@$(BIN)/uv venv --quiet --clear --python 3.11 $(LOWEST)
	@$(BIN)/uv pip install --quiet --python $(LOWEST) --resolution lowest-direct --only-binary :all: --extra dev -r pyproject.toml
	@$(BIN)/uv pip install --quiet --python $(LOWEST) --no-deps --no-build-isolation -e .
	@$(LOWEST)/bin/python -m pytest -n 4 $(QUICK)

static: $(READY) ## check format, lint, types, import contracts and generated code
	@$(MAKE) types & $(MAKE) format-check lint contracts generated || { wait; exit 1; }; wait $$!

check: test-experiments test static test-long test-walkthroughs test-adapters ## run everything that a change must pass, as CI does

RELEASE_TARGETS := site test-extended test-extended-alone test-newest-python test-lowest test-compatibility test-java-go \
  test-real-servers test-stream-processors test-container
RUN ?= $(RELEASE_TARGETS)
release-check: $(READY) programs ## run or resume all that CI leaves out; RUN chooses targets, and AGAIN forgets their results
	@$(BIN)/python -m tests.release.check $(RELEASE_TARGETS) --run $(RUN) --again $(AGAIN)

format-check: $(READY) ## check that the code is formatted
	@echo "check: format"
	@$(BIN)/ruff format --quiet --check . || { echo "check: run make fmt" >&2; exit 1; }

lint: $(READY) ## run ruff
	@echo "check: lint"
	@$(BIN)/ruff check --quiet .

types: $(READY) ## run mypy in strict mode
	@echo "check: types"
	@$(BIN)/mypy

contracts: $(READY) ## check the import contracts
	@echo "check: import contracts"
	@$(BIN)/lint-imports --no-logo

generated: $(READY) ## check that generated code and the reference are current
	@echo "check: generated code"
	@$(BIN)/python -m tenfold.proto.generate --check
	@$(BIN)/python -m tenfold.client.generate --check
	@$(BIN)/python -m docs.generate --check

fmt: $(READY) ## format the code
	@$(BIN)/ruff check --quiet --fix-only .
	@$(BIN)/ruff format .

proto: $(READY) ## regenerate proto/gen and client/facades.py
	@$(BIN)/python -m tenfold.proto.generate
	@$(BIN)/python -m tenfold.client.generate

reference: $(READY) ## regenerate docs/reference
	@$(BIN)/python -m docs.generate

SITE_TOOLS := build/site-tools
$(SITE_TOOLS)/.ready: docs/site/requirements.txt
	@echo "setup: installing MkDocs into $(@D)"
	@$(PYTHON) -m venv --clear $(@D)
	@$(@D)/bin/pip --disable-pip-version-check install --quiet --no-compile -r $<
	@touch $@

site: $(SITE_TOOLS)/.ready ## build the manual as a searchable site in build/site; a broken link is an error
	@NO_MKDOCS_2_WARNING=1 $(SITE_TOOLS)/bin/mkdocs build --config-file docs/site/mkdocs.yml
	@echo "site: read it with $(PYTHON) -m http.server --bind 127.0.0.1 --directory build/site"

golden: $(READY) ## rewrite the Raft transcripts; review the diff before you commit it
	@GOLDEN=rewrite $(BIN)/pytest tests/cluster/raft -k golden

transcripts: $(READY) ## record the explorer's transcripts again from real runs (about five minutes)
	@PATH=$(CURDIR)/$(BIN):$$PATH $(BIN)/python -m tests.chaos.programs.explore.transcripts

chaos: $(READY) ## run one experiment: kill nodes under load for a minute
	@$(BIN)/tenfold chaos run kill

chaos-night: $(READY) ## run the kill and members experiments on ten seeds, and ten rolling restarts
	@bad=0; one() { echo "chaos: $$*"; $(BIN)/tenfold chaos run "$$@" || { echo "chaos: $$* ended $$?" >&2; bad=1; }; }; \
	for seed in $(SEEDS); do \
	  one kill --nodes 5 --duration 60s --seed $$seed --out build/chaos/seed-$$seed; \
	  one members --nodes 3 --duration 60s --seed $$seed --out build/chaos/members-$$seed; \
	done; \
	one rolling --nodes 3 --rounds 10 --out build/chaos/rolling; exit $$bad

sim-night: $(READY) ## simulate all workloads for an hour on two cores
	@$(BIN)/tenfold sim run --workload all --for $(NIGHT) --jobs $(JOBS) $(if $(SEED),--seed $(SEED))

fuzz: $(READY) ## fuzz each parser for ten CPU minutes with atheris; findings go to build/fuzz
	@$(BIN)/pip --disable-pip-version-check install --quiet --upgrade --target build/fuzz/lib 'atheris>=3'
	@printf '%s\n' $(FUZZ) | PYTHONPATH=build/fuzz/lib xargs -n 1 -P $(JOBS) $(BIN)/python -m tests.fuzz.run --seconds $(FUZZ_SECONDS)

bench: $(READY) ## benchmark replication, rebalancing, the simulator and locks; results go to build/bench
	@$(BIN)/tenfold bench replication --out build/bench
	@$(BIN)/tenfold bench move --out build/bench
	@$(BIN)/tenfold bench sim --out build/bench
	@$(BIN)/tenfold bench lock --out build/bench

clean: ## remove .venv, caches and build, but no cluster's data
	@rm -rf $(VENV) build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	@find . -name __pycache__ -type d -prune -exec rm -rf {} +
