# millrace: everything a fresh clone needs is Go, git, make and bash.

SHELL       := /bin/bash
.SHELLFLAGS := -euo pipefail -c
MAKEFLAGS   += --no-print-directory

GO          ?= go
SEED        ?= 1
ONLY        ?=
TIMEOUT     ?= 10m
CPU         ?= 1
VERSION     ?= 0.11.0-dev
CACHE       ?= yes
REVISION    ?= $(shell git rev-parse --short=12 HEAD 2>/dev/null)
LDFLAGS     := -X main.version=$(VERSION) -X main.revision=$(REVISION)

# One set of build settings, so that the binary, the tests and the linters share the build cache.
# Without debug information, and with less garbage collection in the compiler, compiling takes a quarter less time.
# Stack traces and profiles need no debug information. For a debugger, use plain go build.
# The packages in TEST_ONLY are in neither program, and compile a third faster without inlining.
GCFLAGS    := -gcflags=all=-dwarf=false
TEST_ONLY  := $(addprefix github.com/millrace-mq/...,/testenv/... /sim/... /test/integration /test/client /brokertest /docstest /test/oracle) \
              $(addprefix github.com/,IBM/sarama segmentio/... jcmturner/... aws/aws-sdk-go-v2/service/sqs/...) \
              $(addprefix github.com/twmb/franz-go/pkg/,kgo kfake kadm)
BUILDFLAGS := -trimpath $(GCFLAGS) $(foreach p,$(TEST_ONLY),'-gcflags=$(p)=-dwarf=false -l') '-toolexec=env GOGC=400'
export CGO_ENABLED := 0
export GOFLAGS     := $(GOFLAGS) $(if $(findstring $(BUILDFLAGS),$(GOFLAGS)),,$(BUILDFLAGS))

.DEFAULT_GOAL := help
.PHONY: help help-all build build-broker run dev test sim quick race tools check generate clean

# The targets that make help shows, in this order.
MAIN_TARGETS := build run dev quick test race sim generate check clean
LIST_TARGETS  = awk -F ':.*\#\# ' '/^[a-z][a-z-]*:.*\#\# / { printf "  %-$(1) %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

help: ## Show the main targets
	@for target in $(MAIN_TARGETS); do $(call LIST_TARGETS,10s) | grep "^  $$target "; done
	@printf '\nmake help-all lists every target.\n'

help-all: ## Show every target
	@$(call LIST_TARGETS,24s) | LC_ALL=C sort

build: build-broker ## Build bin/millrace and bin/millrace-gateway (static, reproducible)
	$(GO) -C gateway build -ldflags '$(LDFLAGS)' -o ../bin/millrace-gateway ./cmd/millrace-gateway

build-broker: ## Build only bin/millrace
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/millrace ./cmd/millrace

run: build-broker ## Build, then run a broker ready to use (data in ./data, console at http://127.0.0.1:7680/)
	bin/millrace dev --data ./data

dev: build ## Like run, with the gateway for Kafka clients at 127.0.0.1:9092
	bin/millrace-gateway dev --data ./data

# Twice as many packages as cores run at once, because the real-system tests mostly wait. Each package runs on one
# thread (see docs/contributing/design.md).
UNCACHED := -count=1
TESTFLAGS = $(UNCACHED) -vet=off -cpu $(CPU) -timeout $(TIMEOUT) -p $$((2 * $$(getconf _NPROCESSORS_ONLN)))
GOTEST    = $(GO) test $(TESTFLAGS)

# The simulation runs with a changed Go runtime, in which a seed replays. This command takes the arguments of go test.
SEEDED      = $(GO) run ./test/sim/seeded/gotest
SIM_MODULES = . gateway

# make test runs in the gateway's workspace, which has both modules. One go command for both leaves no core idle.
IN_WORKSPACE = $(GO) -C gateway

# The packages that make test runs with the ordinary runtime. EXCEPT names one more tree to leave out.
ORDINARY = $$($(IN_WORKSPACE) list work | grep -v -E '/(test/sim$(if $(EXCEPT),|$(EXCEPT)))(/|$$)' $(DROP_LONG))

# go test starts packages in the order given. The longest go first, so that none of them runs alone at the end.
LONGEST := $(addprefix ../,test/docstest test/integration cmd/millrace storage test/crash \
             api/httpapi broker/cluster gateway/internal/kafka gateway/cmd/millrace-gateway gateway/internal/sqs \
             broker/backup broker/server test/powercut test/client broker/cluster/replica broker)

# The seeded runtime needs a second build of every package, so make test uses it only with ALL=yes.
# SIMULATION=no then leaves these tests to make sim-test.
SEEDED_TESTS = for module in $(SIM_MODULES); do $(SEEDED) -C $$module $(TESTFLAGS) ./test/sim/...; done
ifeq ($(ALL),yes)
TEST_SIMULATION = $(if $(filter no,$(SIMULATION)),,$(SEEDED_TESTS))
else
# .ci/long.txt explains what is left out.
TEST_SIMULATION = $(IN_WORKSPACE) test $(TESTFLAGS) -tags skiplong -short ../test/sim
SKIP_LONG       = -tags skiplong -skip "^($$(grep '^Test' .ci/long.txt | paste -s -d '|' -))$$"
DROP_LONG       = | grep -v -E "/millrace/($$(grep '^[a-z]' .ci/long.txt | paste -s -d '|' -))$$"
test: export TEST_ONE_LAYOUT := 1
endif

# The programs are built first. Otherwise the first test that needs one would compile the same packages as go test.
# Only this target uses the test cache. The checksums stand for what the child processes of tests read.
# bin exists in advance, because a new entry in the root would invalidate the results that were already stored.
# So would a lock file in .git, which git status makes when a build asks for the revision.
# Tests have small heaps, so the default GOGC would spend a quarter of their time on garbage collection.
test sim-test: export GOGC := 400
test sim-test: TIMEOUT := 20m
test: export GIT_OPTIONAL_LOCKS := 0
test: UNCACHED := $(if $(filter yes,$(CACHE)),,-count=1)
test: export TEST_SOURCES = $(shell .ci/checksum .)
test: export TEST_GATEWAY_SOURCES = $(shell .ci/checksum gateway)
test: ## Run the tests whose inputs have changed (CACHE=no: also the others; ALL=yes: also the long ones)
	@mkdir -p bin
	$(IN_WORKSPACE) list -export ../cmd/millrace ./cmd/millrace-gateway > /dev/null
	$(IN_WORKSPACE) test $(TESTFLAGS) $(SKIP_LONG) -parallel 4 $(LONGEST) $(ORDINARY)
	$(TEST_SIMULATION)

sim: TIMEOUT := 3h
sim: ## Replay SEED of the cluster simulation and print its history (SEEDS=COUNT, WITH=LIST, WITHOUT=LIST, ONLY=LIST, SHRINK=1, NODELOG=1, PAIRS=1, MODULE=gateway)
	$(SEEDED) -C $(or $(MODULE),.) -count=1 -vet=off -timeout $(TIMEOUT) -v -run '^TestSimulation$$' ./test/sim \
	  -seed $(SEED) -seeds $(or $(SEEDS),1) -with '$(WITH)' -without '$(WITHOUT)' -only '$(ONLY)' $(if $(SHRINK),-shrink) $(if $(NODELOG),-nodelog) $(if $(PAIRS),-pairs)

quick: ## Vet and test the packages that differ from BASE (default: the upstream branch), and their importers
	@.ci/quick '$(BASE)' $(GOTEST)

race: TIMEOUT := 30m
race: ## Run the tests in .ci/race.txt under the race detector (needs a C compiler)
	@CGO_ENABLED=1 .ci/race $(GOTEST) -race -short

tools: ## Install the programs that some tests need: promtool, PostgreSQL, tshark, lua, nc, xxd and others (Debian)
	.ci/tools

check: fmt vet lint test race compat ## All of fmt, vet, lint, test, race and compat

generate: ## Regenerate the codecs of wire messages, and the reference docs in docs/reference
	$(GO) run ./protocol/wiregen
	$(GO) generate ./...
	$(GO) -C gateway test ./cmd/millrace-gateway -count=1 -run TestGatewayReferenceIsCurrent -update

clean: ## Remove build results (never ./data)
	rm -rf bin dist

# The other targets are beside their subjects.
include deploy/deploy.mk test/tests.mk test/compat/compat.mk gateway/gateway.mk client/clients.mk \
        bench/bench.mk test/soak.mk .ci/lint.mk site/site.mk
