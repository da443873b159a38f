# The compatibility gates. The root Makefile includes this file.

.PHONY: compat compat-broker compat-gateway compat-diff compat-update

compat: ## Check every release's stored data, and the newest one's names, programs and upgrade (needs the git history)
	$(MAKE) -j 2 --output-sync compat-broker compat-gateway

# The two run side by side, because their tests mostly wait. The timeout includes compiling the release.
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

compat-diff: ## List the names and defaults of the newest release that have gone or changed (needs the git history and .ci/tools sdk)
	$(call check-listings)

compat-update: ## Remove those that CHANGELOG.md names under Unreleased from the snapshots, and list the others
	$(call check-listings,-update)
