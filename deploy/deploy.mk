# Releases, packages and the tests of deployments. The root Makefile includes this file.

.PHONY: deb release release-test platforms-test deploy-test kubernetes-test kubernetes-images alerts-test

deb: build ## Build the Debian package into bin (needs dpkg-deb)
	deploy/debian/build.sh bin

release: build-broker ## Build archives, Debian packages, images and client packages into dist (needs .ci/tools; NATIVE=yes: only for this platform)
	PATH="$(CURDIR)/bin/tools:$$PATH" VERSION='$(VERSION)' NATIVE='$(NATIVE)' LDFLAGS='$(LDFLAGS)' deploy/release/build.sh

release-test: release ## Test those files, upgrades of the chart, the workflows and go install (needs .ci/tools, and root or sudo)
	PATH="$(CURDIR)/bin/tools:$$PATH" actionlint .github/workflows/*.yml
	cd test/deploy && $(GOTEST) -run '^TestRelease' $(if $(filter yes,$(NATIVE)),-skip HasEveryPlatform) \
	  -exec "$$([ $$EUID = 0 ] || echo sudo -n) env TEST_REQUIRE_TOOLS=1 'PATH=$(CURDIR)/bin/tools:$$PATH'" . -release '$(VERSION)'
	cd deploy/release && $(GOTEST) ./...

platforms-test: ## Type-check the programs for every platform of a release
	cd deploy/release && $(GOTEST) -run TypeError .

deploy-test: ## Run clusters as the Helm chart, Compose file and systemd drop-in specify (needs root and .ci/tools soak)
	cd test/deploy && PATH="$(CURDIR)/bin/tools:$$PATH" TEST_REQUIRE_TOOLS=1 $(GOTEST) -parallel 5 ./...

# The last line of releases.txt has the version and the commit of the newest release.
PREVIOUS   = $(shell tail -n 1 internal/releases/releases.txt)
KUBERNETES = $(CURDIR)/bin/kubernetes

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
