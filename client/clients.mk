# The Python and TypeScript clients. The root Makefile includes this file.

.PHONY: packages sdk-lint tasks-test sdk-test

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

sdk-test: TIMEOUT := 20m
sdk-test: ## Install the Python and TypeScript packages and test them against real brokers (needs .ci/tools sdk)
	$(GOTEST) -tags clients -parallel 16 -run '^TestSDK$$' ./test/testenv/behavior
	$(GOTEST) -tags clients -run '^TestManual' ./test/docstest
	$(GOTEST) -tags clients -run '^TestSDK' ./test/compat
