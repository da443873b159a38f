# The tests that make test leaves out, because they have a module or a runtime of their own. The root Makefile includes this file.

RUNS ?= 20

.PHONY: sim-test sim-gateway race-all api-test console-test examples-test stress house

sim-test: ## Run the simulations' fixed seeds, as make test ALL=yes does
	$(SEEDED_TESTS)

sim-gateway: ## Like sim, with Kafka and SQS clients behind gateways
	$(MAKE) sim MODULE=gateway

# Left out: state machines, codecs and source checks, which run on one goroutine.
SERIAL := mq/millrace$$|/broker/(queue|group|config)$$|/(delaystate|producerstate|trace)$$|/protocol(/annotate|/access|/scram)?$$|/test/(compat|docstest|housetest)$$|/internal/parse$$
# Left to the single run in soak-race, because of their cost: simulations, offline tools, and tests that watch a cluster for many minutes.
RACE_SLOW_PACKAGES := /(powercut|faultnet)$$|/testenv/slowdisk$$|/cmd/millrace/replay$$|/broker/repair$$|/bench$$
RACE_SLOW_TESTS    := ^Test(IncidentsAreDiagnosed|ActivityIsTheSame|ActivityDiagnoses|OverviewDoesNotCount|OverviewAndActivityCost|SlowRestore|LargeTopicIsOnEvery)

# With the race detector, the largest packages need five minutes of CPU time, and each gets half a core.
race-all: TIMEOUT := 30m
race-all: ## Run nearly all virtual-time tests under the race detector (40 minutes of CPU time)
	CGO_ENABLED=1 $(GOTEST) -race -short -skip '$(RACE_SLOW_TESTS)' $$($(GO) list ./... | grep -v -E '$(SERIAL)|$(RACE_SLOW_PACKAGES)')
	cd gateway && CGO_ENABLED=1 $(GOTEST) -race -short ./...

api-test: ## Check HTTP requests and responses against the OpenAPI document with an external validator
	cd test/openapi && $(GOTEST) ./...

console-test: TIMEOUT := 20m
console-test: ## Test the web console and event streams in browsers (needs Chromium, Firefox, npm and nginx)
	cd test/browser && $(GOTEST) ./...

examples-test: ## Test the tracing module and the example modules (they need PostgreSQL)
	for module in $(EXAMPLES); do (cd $$module && $(GOTEST) ./...); done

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

house: ## Check the source rules (layers, dependencies, pure packages, ignored errors)
	$(GO) test -count=1 -vet=off ./test/housetest
