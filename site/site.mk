# The manual as a static site. The root Makefile includes this file.

.PHONY: site

SITE_TOOLS  := bin/site-tools
SITE_PYTHON := $(SITE_TOOLS)/python/bin/python3

$(SITE_TOOLS)/.installed: site/requirements.txt site/package-lock.json
	python3 -m venv --clear $(SITE_TOOLS)/python
	$(SITE_PYTHON) -m pip install -q --disable-pip-version-check --no-compile -r site/requirements.txt
	cp site/package.json site/package-lock.json $(SITE_TOOLS)
	npm ci --prefix $(SITE_TOOLS) --ignore-scripts --no-audit --no-fund --loglevel error
	touch $@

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
