# millrace: everything a fresh clone needs is Go, git, make and bash.

SHELL       := /bin/bash
.SHELLFLAGS := -euo pipefail -c
MAKEFLAGS   += --no-print-directory

GO          ?= go
STATICCHECK ?= honnef.co/go/tools/cmd/staticcheck@v0.8.2
GOVULNCHECK ?= golang.org/x/vuln/cmd/govulncheck@v1.11.0
FUZZCOUNT   ?= 50000
LIVES       ?= 5000
IMAGES      ?= 100000
TIMES       ?= 15
SEED        ?= 1
BENCHTIME   ?= 1s
FAULTS      ?= 1000
CLUSTERS    ?= $(shell getconf _NPROCESSORS_ONLN)
KILLS       ?= 40
MESSAGES    ?= 0
LONG        ?= 20
ONLY        ?=
RUNS        ?= 20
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
.PHONY: release release-test clients-test watermill-test build-broker dev cluster-proof cluster-trials checker-test deploy-test alerts-test api-test examples-test console-test tools soak stress compat deb corpus overload models torture powercuts peers-build peers-test help help-all build run test race fmt vet lint fuzz house bench figures check generate clean kafka-proof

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

deb: build ## Build the Debian package into bin (needs dpkg-deb)
	deploy/debian/build.sh bin

release: build-broker ## Build archives, Debian packages, images and client packages into dist (needs .ci/tools; NATIVE=yes: only for this platform)
	PATH="$(CURDIR)/bin/tools:$$PATH" VERSION='$(VERSION)' NATIVE='$(NATIVE)' LDFLAGS='$(LDFLAGS)' deploy/release/build.sh

release-test: release ## Test those files, upgrades of the chart, the workflows and go install (needs .ci/tools, and root or sudo)
	PATH="$(CURDIR)/bin/tools:$$PATH" actionlint .github/workflows/*.yml
	cd test/deploy && $(GOTEST) -run '^TestRelease' $(if $(filter yes,$(NATIVE)),-skip HasEveryPlatform) \
	  -exec "$$([ $$EUID = 0 ] || echo sudo -n) env TEST_REQUIRE_TOOLS=1 'PATH=$(CURDIR)/bin/tools:$$PATH'" . -release '$(VERSION)'
	cd deploy/release && $(GOTEST) ./...

.PHONY: platforms-test
platforms-test: ## Type-check the programs for every platform of a release
	cd deploy/release && $(GOTEST) -run TypeError .

run: build-broker ## Build, then run a broker ready to use (data in ./data, console at http://127.0.0.1:7680/)
	bin/millrace dev --data ./data

dev: build ## Like run, with the gateway for Kafka clients at 127.0.0.1:9092
	bin/millrace-gateway dev --data ./data

# Twice as many packages as cores run at once, because the real-system tests mostly wait. Each package runs on one
# thread (see docs/design/project.md).
UNCACHED := -count=1
TESTFLAGS = $(UNCACHED) -vet=off -cpu $(CPU) -timeout $(TIMEOUT) -p $$((2 * $$(getconf _NPROCESSORS_ONLN)))
GOTEST    = $(GO) test $(TESTFLAGS)

# The simulation runs with a changed Go runtime, in which a seed replays. This command takes the arguments of go test.
SEEDED      = $(GO) run ./test/sim/seeded/gotest
SIM_MODULES = . gateway

# make test runs in the gateway's workspace, which has both modules. One go command for both leaves no core idle.
IN_WORKSPACE = $(GO) -C gateway

# The packages that make test runs with the ordinary runtime. EXCEPT names one more tree to leave out.
ORDINARY = $$($(IN_WORKSPACE) list work | grep -v -E '/(test/sim$(if $(EXCEPT),|$(EXCEPT)))(/|$$)')

# go test starts packages in the order given. The longest go first, so that none of them runs alone at the end.
LONGEST := $(addprefix ../,test/docstest test/integration cmd/millrace storage test/crash \
             api/httpapi broker/cluster gateway/internal/kafka gateway/cmd/millrace-gateway gateway/internal/sqs \
             broker/backup broker/server test/powercut client broker/cluster/replica broker)

# The seeded runtime needs a second build of every package, so make test uses it only with ALL=yes.
# SIMULATION=no then leaves these tests to make sim-test.
SEEDED_TESTS = for module in $(SIM_MODULES); do $(SEEDED) -C $$module $(TESTFLAGS) ./test/sim/...; done
ifeq ($(ALL),yes)
TEST_SIMULATION = $(if $(filter no,$(SIMULATION)),,$(SEEDED_TESTS))
else
TEST_SIMULATION = $(IN_WORKSPACE) test $(TESTFLAGS) -short ./test/sim/... ../test/sim/...
SKIP_LONG       = -skip "^($$(grep '^Test' '$(CURDIR)/.ci/long.txt' | paste -s -d '|' -))$$"
endif

# The programs are built first. Otherwise the first test that needs one would compile the same packages as go test.
# Only this target uses the test cache. The checksums stand for what the child processes of tests read.
# bin exists in advance, because a new entry in the root would invalidate the results that were already stored.
# Tests have small heaps, so the default GOGC would spend a quarter of their time on garbage collection.
test sim-test: export GOGC := 400
test sim-test: TIMEOUT := 20m
test: UNCACHED := $(if $(filter yes,$(CACHE)),,-count=1)
test: export TEST_SOURCES = $(shell .ci/checksum .)
test: export TEST_GATEWAY_SOURCES = $(shell .ci/checksum gateway)
test: ## Run the tests whose inputs have changed (CACHE=no: also the others; ALL=yes: also the long ones)
	@mkdir -p bin
	$(IN_WORKSPACE) list -export ../cmd/millrace ./cmd/millrace-gateway > /dev/null
	$(IN_WORKSPACE) test $(TESTFLAGS) $(SKIP_LONG) -parallel 4 $(LONGEST) $(ORDINARY)
	$(TEST_SIMULATION)

.PHONY: sim-test
sim-test: ## Run the simulations' fixed seeds, as make test ALL=yes does
	$(SEEDED_TESTS)

.PHONY: sim
sim: TIMEOUT := 3h
sim: ## Replay SEED of the cluster simulation and print its history (SEEDS=COUNT, WITH=LIST, WITHOUT=LIST, ONLY=LIST, SHRINK=1, NODELOG=1, PAIRS=1, MODULE=gateway)
	$(SEEDED) -C $(or $(MODULE),.) -count=1 -vet=off -timeout $(TIMEOUT) -v -run '^TestSimulation$$' ./test/sim \
	  -seed $(SEED) -seeds $(or $(SEEDS),1) -with '$(WITH)' -without '$(WITHOUT)' -only '$(ONLY)' $(if $(SHRINK),-shrink) $(if $(NODELOG),-nodelog) $(if $(PAIRS),-pairs)

.PHONY: sim-gateway
sim-gateway: ## Like sim, with Kafka and SQS clients behind gateways
	$(MAKE) sim MODULE=gateway

.PHONY: quick
quick: ## Vet and test the packages that differ from BASE (default: the upstream branch), and their importers
	@.ci/quick '$(BASE)' $(GOTEST)

race: ## Run the tests in .ci/race.txt under the race detector (needs a C compiler)
	@CGO_ENABLED=1 .ci/race $(GOTEST) -race -short

# Left out: state machines, codecs and source checks, which run on one goroutine.
SERIAL := mq/millrace$$|/broker/(queue|group|config)$$|/(schedule|dedupe|trace)$$|/protocol(/annotate|/access|/scram)?$$|/test/(compat|docstest|housetest)$$|/internal/parse$$
# Left to the single run in soak-race, because of their cost: simulations, offline tools, and tests that watch a cluster for many minutes.
RACE_SLOW_PACKAGES := /(powercut|faultnet)$$|/testenv/slowdisk$$|/cmd/millrace/replay$$|/broker/repair$$|/bench$$
RACE_SLOW_TESTS    := ^Test(IncidentsAreDiagnosed|ActivityIsTheSame|ActivityDiagnoses|OverviewDoesNotCount|OverviewAndActivityCost|SlowRestore|LargeTopicIsOnEvery)

# With the race detector, the largest packages need five minutes of CPU time, and each gets half a core.
.PHONY: race-all
race-all: TIMEOUT := 30m
race-all: ## Run nearly all virtual-time tests under the race detector (40 minutes of CPU time)
	CGO_ENABLED=1 $(GOTEST) -race -short -skip '$(RACE_SLOW_TESTS)' $$($(GO) list ./... | grep -v -E '$(SERIAL)|$(RACE_SLOW_PACKAGES)')
	cd gateway && CGO_ENABLED=1 $(GOTEST) -race -short ./...

compat: ## Check every release's stored data, and the newest one's names, programs and upgrade (needs the git history)
	$(MAKE) -j 2 --output-sync compat-broker compat-gateway

# The two run side by side, because their tests mostly wait. The timeout includes compiling the release.
.PHONY: compat-broker compat-gateway
compat-broker compat-gateway: TIMEOUT := 20m
compat-broker:
	$(GOTEST) -tags compat -parallel 4 -skip '$(SKIP)' ./test/compat/...

compat-gateway:
	cd gateway && $(GOTEST) -tags compat -parallel 4 -skip '$(SKIP)' ./test/compat

# The tests that compare a listing with its snapshot. Both modules run even if the first fails.
LISTINGS := 'Kept$$|ProgramsOfTheRelease/kept$$'
define check-listings
status=0; \
$(GOTEST) -tags compat,clients -parallel 4 -run $(LISTINGS) ./test/compat $(1) || status=1; \
cd gateway && $(GOTEST) -tags compat -parallel 4 -run $(LISTINGS) ./test/compat $(1) && exit $$status
endef

.PHONY: compat-diff compat-update
compat-diff: ## List the names and defaults of the newest release that have gone or changed (needs the git history and .ci/tools sdk)
	$(call check-listings)

compat-update: ## Remove those that CHANGELOG.md names under Unreleased from the snapshots, and list the others
	$(call check-listings,-update)

api-test: ## Check HTTP requests and responses against the OpenAPI document with an external validator
	cd test/openapi && $(GOTEST) ./...

console-test: ## Test the web console and event streams in browsers (needs Chromium, Firefox, npm and nginx)
	cd test/browser && $(GOTEST) ./...

clients-test: ## Test the gateway with kcat, confluent-kafka, kafka-python and KafkaJS (needs .ci/tools)
	cd gateway && $(GOTEST) -tags clients -parallel 4 -run '^TestClients' ./cmd/millrace-gateway

.PHONY: kafka-test
kafka-test: ## Compare the gateway with Apache Kafka, and run the Java client, Streams, Connect and MirrorMaker (needs .ci/tools kafka and sdk)
	cd gateway && $(GOTEST) -tags clients -parallel 4 -run '$(ONLY)' ./test/oracle

.PHONY: packages sdk-lint sdk-test tasks-test
packages: ## Build the Python wheel and the npm package into dist (needs .ci/tools sdk)
	VERSION='$(VERSION)' deploy/release/packages.sh dist

PYTHON_TOOLS := bin/tools/.python/bin
NODE_TOOLS   := client/typescript/node_modules/.bin

sdk-lint: ## Run ruff and mypy on all Python, and tsc and ESLint on all TypeScript (needs .ci/tools sdk)
	$(PYTHON_TOOLS)/ruff format --check
	$(PYTHON_TOOLS)/ruff check
	$(PYTHON_TOOLS)/ruff check --show-files | xargs -d '\n' $(PYTHON_TOOLS)/mypy --python-executable bin/tools/.django/bin/python3
	client/typescript/check-imports.sh
	$(NODE_TOOLS)/tsc -p client/typescript
	$(NODE_TOOLS)/eslint --max-warnings 0 -c client/typescript/eslint.config.js .

tasks-test: build ## Test Python's worker processes, tasks, tracing, outbox and Django backend from the wheel (needs .ci/tools sdk and PostgreSQL)
	PATH="$(CURDIR)/bin:$$PATH" client/python/tests/with-wheel.sh

sdk-test: ## Install the Python and TypeScript packages and test them against real brokers (needs .ci/tools sdk)
	$(GOTEST) -tags clients -parallel 16 -run '^TestSDK$$' ./test/testenv/behavior
	$(GOTEST) -tags clients -run '^TestManual' ./test/docstest
	$(GOTEST) -tags clients -run '^TestSDK' ./test/compat

watermill-test: ## Run Watermill's Kafka test suite against the gateway
	cd gateway/test/watermill && $(GO) test -count=1 -timeout 30m ./...

.PHONY: celery-proof
celery-proof: ## Run TASKS Celery tasks through SQS on three nodes while a leader and a worker are killed (default 10000; needs .ci/tools)
	cd gateway && TEST_REQUIRE_TOOLS=1 $(GO) test -count=1 -vet=off -timeout 30m -v -tags clients -run '^TestCeleryLoses' ./cmd/millrace-gateway -celery-tasks $(or $(TASKS),10000)

.PHONY: outbox-proof
outbox-proof: ## Kill relays, a node and PostgreSQL under load, ROUNDS times (default 20; needs PostgreSQL)
	cd gateway && TEST_REQUIRE_TOOLS=1 $(GO) test -count=1 -vet=off -timeout 1h -v -run '^TestCopyEquals' ./test/outbox -rounds $(or $(ROUNDS),20)

.PHONY: outbox-bench
outbox-bench: ## Measure the outbox relay with ROWS rows (default 1000000), and beside River with JOBS jobs (default 100000; STEADY=15m adds a steady load; needs PostgreSQL)
	cd gateway && TEST_REQUIRE_TOOLS=1 $(GO) test $(GCFLAGS) -count=1 -vet=off -timeout 1h -v -run '^TestMeasure' ./test/outbox -rows $(or $(ROWS),1000000) -steady $(or $(STEADY),0)
	cd examples/outbox && TEST_REQUIRE_TOOLS=1 $(GO) test $(GCFLAGS) -count=1 -vet=off -timeout 1h -v -run '^TestMeasure' . -jobs $(or $(JOBS),100000)

.PHONY: sets-bench
sets-bench: ## Compare handlers of one job and of 500 that insert JOBS jobs into PostgreSQL (default 200000)
	cd examples/outbox && TEST_REQUIRE_TOOLS=1 $(GO) test $(GCFLAGS) -count=1 -vet=off -timeout 1h -v -run '^TestSetsBeside' . -jobs $(or $(JOBS),200000)

examples-test: ## Test the tracing module and the example modules (they need PostgreSQL)
	for module in $(EXAMPLES); do (cd $$module && $(GOTEST) ./...); done

deploy-test: ## Run clusters as the Helm chart, Compose file and systemd drop-in specify (needs root and .ci/tools soak)
	cd test/deploy && PATH="$(CURDIR)/bin/tools:$$PATH" TEST_REQUIRE_TOOLS=1 $(GOTEST) -parallel 5 ./...

# The last line of releases.txt has the version and the commit of the newest release.
PREVIOUS   = $(shell tail -n 1 internal/releases/releases.txt)
KUBERNETES = $(CURDIR)/bin/kubernetes

.PHONY: kubernetes-test kubernetes-images
kubernetes-test: kubernetes-images ## Follow the manual with the Helm chart on a real Kubernetes (needs root and .ci/tools kubernetes; ONLY=REGEXP)
	cd test/deploy && PATH="$(CURDIR)/bin/tools:$(CURDIR)/bin/tools/.kubernetes/bin:$$PATH" TEST_REQUIRE_TOOLS=1 \
		$(GO) test -count=1 -vet=off -timeout 2h -v -tags kubernetes -exec testdata/kubernetes.sh -run '^TestKubernetes$$/($(ONLY))' .

# Each release gets a directory with its programs, its deployment files and its image.
kubernetes-images: build
	rm -rf $(KUBERNETES)
	mkdir -p $(KUBERNETES)/current/bin $(KUBERNETES)/previous $(KUBERNETES)/source
	cp bin/millrace bin/millrace-gateway $(KUBERNETES)/current/bin
	ln -s $(CURDIR)/deploy $(KUBERNETES)/current/deploy
	git archive $(word 2,$(PREVIOUS)) | tar -x -C $(KUBERNETES)/source
	$(MAKE) -C $(KUBERNETES)/source build VERSION=$(word 1,$(PREVIOUS)) REVISION=
	cd $(KUBERNETES)/source && cp -r --parents bin deploy/helm deploy/docker/Dockerfile ../previous
	rm -r $(KUBERNETES)/source
	for release in current previous; do \
		dir=$(KUBERNETES)/$$release; \
		$(GO) -C deploy/release run ./image -dockerfile $$dir/deploy/docker/Dockerfile -programs $$dir/bin -arch $$($(GO) env GOARCH) \
			-tag millrace:$$release -o $$dir/image.tar; \
	done

alerts-test: ## Run an ordinary day and the faults of the alerts under Prometheus (needs root and .ci/tools soak; ONLY=REGEXP)
	cd test/deploy && PATH="$(CURDIR)/bin/tools:$$PATH" TEST_REQUIRE_TOOLS=1 $(GO) test -count=1 -vet=off -timeout 1h -v \
		-tags alerts -parallel 5 -run '^TestAlerts.*$(ONLY)' .

checker-test: ## Test the checks of cluster-proof with injected violations
	cd test/proof && $(GOTEST) ./check

cluster-proof: ## Inject FAULTS faults into CLUSTERS real clusters at a time under load (needs root and .ci/tools soak; SEED=N, ONLY=REGEXP, LONG=PERCENT, MESSAGES=N)
	cd test/proof && $(GO) test -vet=off -timeout 3h -v -run '^TestProof$$' -faults $(FAULTS) -clusters $(CLUSTERS) -seed $(SEED) \
		-messages $(MESSAGES) -long $(LONG) -only '$(ONLY)'

kafka-proof: ## Kill nodes and gateways KILLS times under Kafka producers and a group, and check what they saw (default 40; SEED=N)
	cd test/proof && $(GO) test -count=1 -vet=off -timeout 2h -v ./kafkatest -kills $(KILLS) -seed $(SEED)

.PHONY: schema-registry-test
schema-registry-test: ## Run the page "Use a schema registry" with Avro and Protobuf (needs .ci/tools registry)
	cd gateway && $(GO) test -count=1 -vet=off -v -tags clients -run '^TestSchemaRegistry$$' ./test/oracle -faults

.PHONY: kafka-group-proof
kafka-group-proof: ## Kill and freeze members, gateways and leaders under Kafka 4's group protocols (needs .ci/tools kafka)
	cd gateway && $(GO) test -count=1 -vet=off -timeout 30m -v -tags clients -parallel 3 -run '^TestFaults' -skip Transactions ./test/oracle -faults

.PHONY: kafka-transaction-proof
kafka-transaction-proof: ## Kill and freeze producers and servers under Kafka's transactional software (needs .ci/tools flink; ONLY=REGEXP)
	cd gateway && TEST_REQUIRE_TOOLS=1 $(GO) test -count=1 -vet=off -timeout 1h -v -tags clients -parallel 1 \
		-run '^TestFaultsUnderTransactions$$/$(ONLY)' ./test/oracle -faults

.PHONY: debezium-proof
debezium-proof: ## Rebuild a table from Debezium's changes while its password changes and servers are killed (needs PostgreSQL and .ci/tools debezium)
	cd gateway && TEST_REQUIRE_TOOLS=1 $(GO) test -count=1 -vet=off -timeout 30m -v -tags clients -run '^TestDebezium$$/$(ONLY)' ./test/oracle -faults

cluster-trials: ## Run the directed fault tests on real clusters (needs root and .ci/tools soak)
	cd test/proof && $(GO) test -vet=off -timeout 30m -v -skip '^TestProof$$' -parallel $(CLUSTERS)

stress: ## Run make test RUNS times beside two busy loops and count the failures (default 20)
	@trap 'kill $$(jobs -p)' EXIT; \
	for loop in 1 2; do (while :; do :; done) & done; \
	mkdir -p bin/stress; failed=0; \
	for run in $$(seq $(RUNS)); do \
	  began=$$SECONDS; result=ok; \
	  $(MAKE) test ALL=yes CACHE=no > bin/stress/$$run.log 2>&1 || { failed=$$((failed + 1)); result="FAILED, see bin/stress/$$run.log"; }; \
	  echo "run $$run: $$((SECONDS - began)) s, $$result"; \
	done; \
	echo "$$failed of $(RUNS) runs failed"; [ "$$failed" -eq 0 ]

# The nightly workflow runs these parts as separate jobs.
SOAK := soak-tests soak-sim soak-clients soak-cluster soak-faults soak-race soak-release
.PHONY: $(SOAK) soak-tools
$(SOAK): soak-tools

soak: $(SOAK) ## Run the long tests: whole simulations, real power cuts, models, torture, fuzzing (hours; needs root)

soak-tools:
	.ci/tools soak

soak-tests:
	PATH="$(CURDIR)/bin/tools:$$PATH" TEST_SOAK=1 TEST_REQUIRE_TOOLS=1 $(GO) test -count=1 -timeout 1h -tags soak ./...
	PATH="$(CURDIR)/bin/tools:$$PATH" TEST_SOAK=1 TEST_REQUIRE_TOOLS=1 $(GO) -C gateway test -count=1 -timeout 1h ./...
	TEST_SOAK=1 $(GO) test -count=1 -timeout 1h -tags compat ./test/compat
	TEST_SOAK=1 $(GO) -C gateway test -count=1 -timeout 1h -tags compat ./test/compat
	MILLRACE_DRAINS=100 $(GO) test -count=1 -timeout 1h -run Drained ./test/crash

# The first seed comes from the clock, so that no two runs share a seed.
soak-sim:
	TEST_SOAK=1 $(SEEDED) -count=1 -timeout 1h ./test/sim/...
	for module in $(SIM_MODULES); do $(MAKE) sim MODULE=$$module SEED=$$(date +%s)0000 SEEDS=$(or $(SEEDS),3000); done

soak-clients:
	TEST_SOAK=1 $(MAKE) sdk-test TIMEOUT=1h
	$(MAKE) watermill-test
	$(MAKE) celery-proof
	.ci/tools flink
	$(MAKE) kafka-transaction-proof
	.ci/tools debezium
	$(MAKE) debezium-proof

soak-cluster:
	$(MAKE) deploy-test
	$(MAKE) alerts-test
	$(MAKE) cluster-trials
	$(MAKE) cluster-proof
	$(MAKE) kafka-proof

soak-faults:
	$(MAKE) models
	$(MAKE) powercuts
	$(MAKE) torture
	$(MAKE) fuzz

soak-race:
	CGO_ENABLED=1 $(GO) test -count=1 -timeout 1h -race ./...
	$(MAKE) race-all CPU=1,2,4,8 TIMEOUT=1h

soak-release:
	$(MAKE) release-test NATIVE=no

tools: ## Install the programs that some tests need: promtool, PostgreSQL, tshark, lua, nc, xxd and others (Debian)
	.ci/tools

# gofmt would fail if a test removed a directory during its own walk.
fmt: ## Fail when a file is not gofmt-clean
	@unformatted=$$(find . \( -path ./bin -o -name node_modules \) -prune -o -name '*.go' -exec gofmt -l {} +); \
	if [ -n "$$unformatted" ]; then printf 'not gofmt-clean (gofmt -w them):\n%s\n' "$$unformatted" >&2; exit 1; fi

ALL_TAGS := compat,soak,clients,alerts,kubernetes
EXAMPLES := client/tracing examples/metering examples/outbox
MODULES  := . gateway gateway/test/watermill $(EXAMPLES) bench/peers test/deploy deploy/release test/proof test/openapi test/browser

# The compiler and the analyzers spend less time on garbage collection.
vet lint release: export GOGC := 300

vet: ## Run go vet on every module
	for module in $(MODULES); do $(GO) -C $$module vet -tags $(ALL_TAGS) ./...; done

lint: ## Run staticcheck on every module
	for module in $(MODULES); do \
		$(GO) -C $$module run $(STATICCHECK) -tags $(ALL_TAGS) ./...; \
	done

# A workspace hides what a module's go.mod and go.sum lack. The release tests build the gateway without its workspace.
.PHONY: requirements
requirements: ## Fail when a module needs go mod tidy to build without its workspace
	for module in $(filter-out gateway,$(MODULES)); do \
		GOWORK=off $(GO) -C $$module list -deps -test -tags $(ALL_TAGS) ./... > /dev/null; \
	done

.PHONY: go-lint
go-lint: fmt requirements vet
	$(MAKE) lint

.PHONY: vulncheck
vulncheck: ## Check the broker and the gateway for known vulnerabilities (needs access to vuln.go.dev)
	for module in . gateway; do $(GO) -C $$module run $(GOVULNCHECK) ./...; done

# By count and not by time: go test ends a time that runs out in the middle of an
# input with "context deadline exceeded", as a failure. The targets named here run
# whole clients for milliseconds each, so they get a fiftieth.
fuzz: ## Fuzz every target with FUZZCOUNT inputs (default 50000), starting from the checked-in corpus
	@dir=$$(mktemp -d); trap 'rm -rf "$$dir"' EXIT; ran=0; \
	mkdir -p "$$($(GO) env GOCACHE)/fuzz"; tar -xzf testdata/corpus.tar.gz -C "$$($(GO) env GOCACHE)/fuzz"; \
	list=$$(for module in . gateway; do $(GO) -C $$module test -list '^Fuzz' ./... | \
	  awk -v module=$$module '/^Fuzz/ { names = names " " $$1 } /^ok/ { if (names) print module, $$2 names; names = "" }'; done); \
	while read -r module pkg targets; do \
	  $(GO) -C "$$module" test -c -fuzz . -o "$$dir/test" "$$pkg"; \
	  for target in $$targets; do \
	    count=$(FUZZCOUNT); \
	    case "$${pkg##*/} $$target" in "client FuzzBroker" | "client FuzzLeases") count=$$((count / 50)) ;; esac; \
	    echo "fuzz $$pkg $$target"; \
	    (cd "$$($(GO) -C "$$module" list -f '{{.Dir}}' "$$pkg")" && "$$dir/test" -test.run '^$$' -test.fuzz "^$$target\$$" -test.fuzztime "$${count}x" \
	      -test.fuzzminimizetime 100x -test.fuzzcachedir "$$($(GO) env GOCACHE)/fuzz/$$pkg" < /dev/null); \
	    ran=$$((ran + 1)); \
	  done; \
	done <<< "$$list"; \
	if [ "$$ran" -eq 0 ]; then echo 'fuzz: no target found' >&2; exit 1; fi; \
	echo "$$ran targets fuzzed"

corpus: ## Update the checked-in corpus with the inputs that fuzzing has found on this machine
	@cd "$$($(GO) env GOCACHE)/fuzz" && find github.com/millrace-mq/millrace -type f | LC_ALL=C sort | tar -cf - -T - | gzip -9n > $(CURDIR)/testdata/corpus.tar.gz

# TIMES=1 is what make test does: 70,500 steps of queues, 320,000 of the timing wheel, 20,000 of its tickets.
models: ## Compare queues and delays with naive models, step by step (TIMES=15: over a million steps of each; SEED=N)
	MILLRACE_TIMES=$(TIMES) MILLRACE_SEED=$(SEED) $(GO) test -count=1 -timeout 0 -v -run '^(TestQueueMatchesPerMessageModel|TestWheelAgreesWithASortedSlice|TestBookAgreesWithAMap)$$' ./broker/queue ./broker/partition/delays/delaystate

torture: ## Kill a broker LIVES times under the simulation's workloads, with a new broker after every 20 (default 5000)
	MILLRACE_TORTURE_LIVES=$(LIVES) MILLRACE_TORTURE_SEED=$(SEED) $(GO) test -tags faults -count=1 -timeout 0 -v -run '^TestNothingIsLostByABrokerThatIsTortured$$' ./test/crash

powercuts: ## Simulate IMAGES power cuts of a whole broker, and fail each disk operation (default 100000: a few minutes)
	MILLRACE_POWERCUT_IMAGES=$(IMAGES) MILLRACE_POWERCUT_SEED=$(SEED) MILLRACE_POWERCUT_FAILURES=0 $(GO) test -count=1 -timeout 0 -v -run '^TestNo(PowerCut|FailingOperation)BreaksAWholeBroker$$' ./test/powercut

overload: ## Overload a broker, and clusters in small containers; ONLY=Storm selects tests of clusters (30 minutes, ulimit -n 20000)
ifndef ONLY
	MILLRACE_OVERLOAD=10000 MILLRACE_SUSPEND=3s MILLRACE_OVERLOAD_RECEIPTS=$(CURDIR)/bench/receipts/overload.jsonl $(GO) test -count=1 -timeout 20m -v -run '^Test(MisbehavingClients|Suspended|StartWithMany)' ./cmd/millrace
endif
	MILLRACE_OVERLOAD=10000 $(GO) test -count=1 -timeout 2h -v -run '$(ONLY)' ./test/overload
	cd gateway && MILLRACE_OVERLOAD=1 $(GO) test -count=1 -timeout 1h -v -run '$(ONLY)' ./test/overload
	cd gateway && $(GO) test -count=1 -vet=off -v -tags clients -run '^TestOverload.*($(ONLY))' ./test/oracle -faults

house: ## Check the source rules (layers, dependencies, pure packages, ignored errors)
	$(GO) test -count=1 -vet=off ./test/housetest

bench: ## Run the Go benchmarks
	$(GO) test $(GCFLAGS) -run '^$$' -bench . -benchmem -benchtime $(BENCHTIME) ./...

.PHONY: state-figures
state-figures: ## Measure memory and costs at the usual size and at ten times that (a quiet machine; ulimit -n 65536)
	$(GO) test $(GCFLAGS) -p 1 -run '^$$' -bench '^BenchmarkScale' -benchtime 1x -timeout 2h ./broker/...

COSTS     := $(CURDIR)/bin/costs.jsonl
COSTS_RUN  = TEST_REQUIRE_TOOLS=1 $(GO) test -C $(1) $(GCFLAGS) -p 1 -count=1 -vet=off -timeout 6h -tags clients \
	-run '^TestCosts' $(2) -costs '$(COSTS)' -cost-interfaces '$(INTERFACES)' -cost-operations '$(OPERATIONS)' \
	-cost-cases '$(CASES)' $(if $(SIZE),-cost-size $(SIZE))

.PHONY: costs
costs: ## Rank the costs of operations through every interface (INTERFACES, OPERATIONS, CASES=REGEXP; SIZE=COUNT; needs .ci/tools sdk)
	mkdir -p bin && rm -f '$(COSTS)'
	status=0; \
	$(call COSTS_RUN,.,./test/testenv/behavior ./cmd/millrace) || status=1; \
	$(call COSTS_RUN,gateway,./internal/kafka ./internal/sqs) || status=1; \
	$(GO) test $(GCFLAGS) -count=1 -vet=off -v -run '^TestReportOfCosts$$' ./test/testenv/behavior -costs '$(COSTS)' && exit $$status

check: fmt vet lint test race compat ## All of fmt, vet, lint, test, race and compat

figures: build-broker ## Measure millrace alone, and the limits of this machine (a few minutes, a quiet machine)
	bench/figures.sh

.PHONY: benchmarks bench-against bench-docs bench-tools bin/peers

# bench/peers is a module of its own: the clients of other brokers are no dependencies of this one.
# GCFLAGS overrides TEST_ONLY, so that those clients run at their full speed.
bin/peers:
	cd bench/peers && $(GO) build $(GCFLAGS) -o ../../bin/ .

peers-build: build bin/peers ## Build bin/peers, which compares brokers

bench-tools benchmarks: export PATH := $(CURDIR)/bin/tools:$(PATH)

bench-tools: peers-build ## Install and build everything that make benchmarks needs
	.ci/tools bench
	$(NODE_TOOLS)/tsc -p client/typescript/tsconfig.build.json

benchmarks: bench-tools ## Measure the published tables, and rewrite the README and the manual (35 minutes, a quiet machine; ROWS=LIST only measures; FLAGS=...)
	bin/peers run -rows '$(ROWS)' $(FLAGS)
	$(if $(ROWS)$(FLAGS),,bin/peers docs)

bench-against: peers-build ## Compare every row with the build in AGAINST (default: the last release; ROWS=LIST, FLAGS=...)
	bin/peers run -rows '$(or $(ROWS),all)' -against '$(or $(AGAINST),bin/tools/.release-0.10.0)' $(FLAGS)

bench-docs: bin/peers ## Rewrite the tables of the README and the manual from bench/receipts
	bin/peers docs

peers-test: build ## Test bin/peers with small workloads on millrace alone
	cd bench/peers && $(GO) test -count=1 -vet=off ./...

generate: ## Regenerate the codecs of wire messages, and the reference docs in docs/reference
	$(GO) run ./protocol/wiregen
	$(GO) generate ./...
	$(GO) -C gateway test ./cmd/millrace-gateway -count=1 -run TestGatewayReferenceIsCurrent -update

SITE_TOOLS  := bin/site-tools
SITE_PYTHON := $(SITE_TOOLS)/python/bin/python3

$(SITE_TOOLS)/.installed: site/requirements.txt site/package-lock.json
	python3 -m venv --clear $(SITE_TOOLS)/python
	$(SITE_PYTHON) -m pip install -q --disable-pip-version-check --no-compile -r site/requirements.txt
	cp site/package.json site/package-lock.json $(SITE_TOOLS)
	npm ci --prefix $(SITE_TOOLS) --ignore-scripts --no-audit --no-fund --loglevel error
	touch $@

.PHONY: site
site: $(SITE_TOOLS)/.installed ## Build the manual as a static site into bin/site, and check its links (needs Python and Node.js)
	$(SITE_PYTHON) -m unittest discover -q -s site -p '*_test.py'
	rm -rf bin/site bin/site-source
	$(SITE_TOOLS)/node_modules/.bin/typedoc --options site/typedoc.json
	$(SITE_PYTHON) site/go_api.py $(GO) > bin/site-source/go-api.md
	$(SITE_PYTHON) site/stage_pages.py
	$(SITE_PYTHON) -m zensical build --config-file bin/site-source/zensical.yml
	mv bin/site-source/html bin/site
	$(SITE_PYTHON) site/rank_search.py bin/site
	$(SITE_PYTHON) site/check_site.py bin/site
	@echo 'To read it: python3 -m http.server --bind 127.0.0.1 --directory bin/site'

clean: ## Remove build results (never ./data)
	rm -rf bin dist
