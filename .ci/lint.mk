# Go's formatter and analyzers. The root Makefile includes this file.

STATICCHECK ?= honnef.co/go/tools/cmd/staticcheck@v0.8.2
GOVULNCHECK ?= golang.org/x/vuln/cmd/govulncheck@v1.11.0

.PHONY: fmt vet lint requirements go-lint vulncheck

# gofmt would fail if a test removed a directory during its own walk.
fmt: ## Fail when a file is not gofmt-clean
	@unformatted=$$(find . \( -path ./bin -o -name node_modules \) -prune -o -name '*.go' -exec gofmt -l {} +); \
	if [ -n "$$unformatted" ]; then printf 'not gofmt-clean (gofmt -w them):\n%s\n' "$$unformatted" >&2; exit 1; fi

ALL_TAGS := compat,soak,clients,alerts,kubernetes
EXAMPLES := client/tracing examples/metering examples/outbox
MODULES  := . gateway gateway/test/watermill $(EXAMPLES) bench/peers test/deploy deploy/release test/proof test/openapi test/browser

# Plain make test compiles these packages without some of their files, which no other stage of CI does.
SHORTENED = $$(grep -r -l --include='*_test.go' --exclude-dir=node_modules --exclude-dir=bin '^//go:build .*skiplong' . | sed 's,/[^/]*$$,,; s,^,../,' | sort -u)

# The compiler and the analyzers spend less time on garbage collection.
vet lint release: export GOGC := 300

vet: ## Run go vet on every module
	for module in $(MODULES); do $(GO) -C $$module vet -tags $(ALL_TAGS) ./...; done
	$(IN_WORKSPACE) vet -tags skiplong $(SHORTENED)

lint: ## Run staticcheck on every module
	for module in $(MODULES); do \
		$(GO) -C $$module run $(STATICCHECK) -tags $(ALL_TAGS) ./...; \
	done

# A workspace hides what a module's go.mod and go.sum lack. The release tests build the gateway without its workspace.
requirements: ## Fail when a module needs go mod tidy to build without its workspace
	for module in $(filter-out gateway,$(MODULES)); do \
		GOWORK=off $(GO) -C $$module list -deps -test -tags $(ALL_TAGS) ./... > /dev/null; \
	done

go-lint: fmt requirements vet
	$(MAKE) lint

vulncheck: ## Check the broker and the gateway for known vulnerabilities (needs access to vuln.go.dev)
	for module in . gateway; do $(GO) -C $$module run $(GOVULNCHECK) ./...; done
