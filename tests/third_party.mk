# The suites that need environments of their own: third-party libraries, other languages, stream processors, the
# container image and Kubernetes. The Makefile includes this file.

.PHONY: test-lowest test-compatibility test-java-go test-real-servers test-stream-processors test-container test-kubernetes
.PHONY: build-java-go build-real-servers container-image kubernetes-images java-tools go-tools node-tools postgis

LOWEST := build/lowest
test-lowest: $(READY) ## run the quick tests with every direct dependency at its lower bound
	@$(BIN)/uv venv --quiet --clear --python $(BIN)/python $(LOWEST)
	@$(BIN)/uv pip install --quiet --python $(LOWEST) --resolution lowest-direct --only-binary :all: --extra dev -r pyproject.toml
	@$(BIN)/uv pip install --quiet --python $(LOWEST) --no-deps --no-build-isolation -e .
	@$(LOWEST)/bin/python -m pytest -n 3 $(QUICK)

COMPATIBILITY := build/compatibility
CONDA_TOOLS := $(CURDIR)/$(COMPATIBILITY)/tools
$(CONDA_TOOLS)/.ready: tests/third_party.mk
	@echo "setup: MinIO, s5cmd, MongoDB's database tools, Redis 7.4, OpenTofu and its AWS provider"
	@micromamba create --quiet --yes --prefix $(@D) --channel conda-forge minio-server s5cmd mongo-tools redis-server=7.4 opentofu terraform-provider-aws
	@touch $@

# Quix Streams pins an older confluent-kafka than the other tests use.
$(COMPATIBILITY)/quix/.ready: tests/compatibility/kafka/quix-requirements.txt
	@echo "setup: Quix Streams"
	@$(PYTHON) -m venv --clear $(@D)
	@$(@D)/bin/pip --disable-pip-version-check install --quiet --no-compile -r $<
	@touch $@

test-compatibility: export PATH := $(PATH):$(CONDA_TOOLS)/bin
test-compatibility: export TERRAFORM_PROVIDER_MIRROR ?= $(CONDA_TOOLS)/plugins
test-compatibility: export REPORTED_REDIS_SERVER := $(CONDA_TOOLS)/bin/redis-server
test-compatibility: export QUIX_PYTHON := $(CURDIR)/$(COMPATIBILITY)/quix/bin/python
test-compatibility: node-tools postgis $(CONDA_TOOLS)/.ready $(COMPATIBILITY)/quix/.ready ## run the quick starts of third-party libraries and tools across a node kill (needs npm and micromamba)
	@$(MAKE) VENV=$(COMPATIBILITY)/venv $(COMPATIBILITY)/venv/.ready
	@for version in 3.9 3.11 3.14; do .ci/programs python $$version >/dev/null; done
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

# Each gets its own environment, because Flink's dependencies conflict with Tenfold's. Flink has no build for Python 3.14.
build/stream-processors/flink/.ready: override PYTHON = $$(.ci/programs python 3.13)
build/stream-processors/%/.ready: examples/%/requirements.txt examples/%/pom.xml | java-tools
	@echo "setup: the packages and the Kafka connector of examples/$*"
	@$(PYTHON) -m venv --clear $(@D)
	@$(@D)/bin/pip --disable-pip-version-check install --quiet --no-compile -r $<
	@mvn --batch-mode --quiet --file examples/$*/pom.xml org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies \
	  -DoutputDirectory=$(CURDIR)/$(@D)/jars
	@touch $@

test-stream-processors: $(READY) $(patsubst %,build/stream-processors/%/.ready,spark flink) ## run the Spark and Flink examples across kills (needs Java 25 and Maven)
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
test-container: $(READY) container-image ## build the container image and run the examples of docs/guides/several-hosts.md in it (needs root on Debian)
	@CONTAINER_STORE='$(CONTAINER_STORE)' unshare --net sh -c 'ip link set lo up && $(PYTEST) --stage container tests/container'

KUBERNETES := $(CURDIR)/build/kubernetes
KUBERNETES_PACKAGES := catatonit containerd containernetworking-plugins
BUILD_IMAGE := buildah $(CONTAINER_STORE) build --quiet --pull-never --isolation chroot --format docker

# Only the packages' programs are needed. Where systemd runs, Debian also starts a containerd, which the tests do not use.
$(KUBERNETES)/tools/.ready:
	@echo "setup: Kubernetes, etcd, CoreDNS and containerd"
	@dpkg --status $(KUBERNETES_PACKAGES) >/dev/null 2>&1 || { apt-get update -qq && apt-get install --yes -qq --no-install-recommends $(KUBERNETES_PACKAGES); }
	@micromamba create --quiet --yes --prefix $(@D) --channel conda-forge kubernetes-server=1.34 kubernetes-client=1.34 etcd coredns
	@touch $@

# The kubelet can reach no registry, so it gets this checkout's image, the last release's and the pause image in one archive.
kubernetes-images: $(READY) $(KUBERNETES)/tools/.ready container-image
	@rm -rf $(KUBERNETES)/context $(KUBERNETES)/images.tar && mkdir -p $(KUBERNETES)/context/{pause,release}
	@cp /usr/bin/catatonit $(KUBERNETES)/context/pause
	@git archive "$$($(BIN)/python -c 'from tests.process.releases import *; print(COMMITS[LAST_RELEASE])')" | tar -x -C $(KUBERNETES)/context/release
	@$(BUILD_IMAGE) --file tests/kubernetes/pause.Dockerfile --tag pause $(KUBERNETES)/context/pause
	@$(BUILD_IMAGE) --file tests/kubernetes/release.Dockerfile --tag docker.io/library/tenfold:last-release $(KUBERNETES)/context/release
	@buildah $(CONTAINER_STORE) tag localhost/tenfold docker.io/library/tenfold
	@podman $(CONTAINER_STORE) save --quiet --multi-image-archive --output $(KUBERNETES)/images.tar localhost/pause docker.io/library/tenfold:{latest,last-release}
	@buildah $(CONTAINER_STORE) rmi localhost/pause docker.io/library/tenfold:{latest,last-release}
	@rm -rf $(KUBERNETES)/context

# The tests' files go to the sandbox's own /var/lib, which is removed afterwards.
test-kubernetes: kubernetes-images ## run docs/guides/several-hosts.md on a real Kubernetes in namespaces of its own (needs root on Debian, and micromamba)
	@$(BIN)/python -m tests.kubernetes.sandbox $(PYTEST) --basetemp /var/lib/pytest --stage kubernetes tests/kubernetes
