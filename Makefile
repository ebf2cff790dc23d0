# The everyday targets. `make help` lists the others too, which are in .ci/make. Longer recipes are scripts in .ci.
# Everything generated lands in build/, and a second run does only what has changed.
#
#   make PYTHON=python3.15 test    another interpreter (the virtual environment is made anew when it changes)
#   make BASE=HEAD~3 test-changed  what to compare with, instead of origin/main
#   make PYTEST_ARGS="-k overlay" test

include .ci/make/settings.mk

help:  ## this list
	@$(HELP)

demo:  ## a stack switched over, then a mesh that outlives a kill -9; with DEMO_ACTS= every act
	@$(MAKE) -s -j 2 package $(STAMPS)/extra-demo,mcp
	$(call step,Demo)
	$(VENV_PYTHON) -m peercore demo $(DEMO_ACTS) $(DEMO_ARGS)

docs: test-package $(STAMPS)/extra-docs  ## the manual as a site in build/docs/; checks links and docstrings
	$(call step,Manual)
	$(VENV_PYTHON) docs/site/build.py build/docs

# pip and pytest leave cores idle, so the C++ tests are built meanwhile. A spare worker of pytest would gain nothing.
test:  ## the quick tests of every component, which need no server and no root
	@$(MAKE) -s -j 2 SPARE_WORKERS=0 test-python unit-tests-in-background
	@$(MAKE) -s test-cpp
	$(call step,All quick tests have passed. Other targets run what they leave out)
	@$(HELP) | grep -E '^(test-(integration|extended|releases|lowest|outside|long)|sanitize) '

test-changed: test-package $(STAMPS)/extra-examples,typecheck deps  ## the tests of what differs from origin/main, and of its users
	@$(VENV_PYTHON) .ci/changed_tests.py $(BASE) -- $(WORKERS) $(PYTEST_ARGS)

test-integration:  ## the tests that need servers, namespaces, many processes or real seconds
	@$(MAKE) test-integration-cpp
	@$(MAKE) test-integration-python

lint: test-package $(STAMPS)/extra-lint $(STAMPS)/extra-docs | deps-check  ## formats, linters, types, shape of the tree
	$(call step,clang-format)
	@clang-format-$(CLANG) --dry-run -Werror $(CXX_SOURCES) $(CXX_HEADERS)
	$(call step,ruff)
	@$(VENV)/bin/ruff check .
	@$(VENV)/bin/ruff format --check .
	$(call step,mypy)
	@$(VENV)/bin/mypy
	$(call step,Shape of the tree)
	@$(VENV_PYTHON) -m pytest -q tests/python/project/test_shape.py
	@.ci/tidy $(CXX_SOURCES)

format: $(STAMPS)/extra-lint | deps-check  ## rewrite the sources as lint wants them
	@clang-format-$(CLANG) -i $(CXX_SOURCES) $(CXX_HEADERS)
	$(VENV)/bin/ruff check --fix .
	$(VENV)/bin/ruff format .

clean:  ## remove what was built
	rm -rf build python/peercore/_core.*.so

include $(addprefix .ci/make/,tests.mk simulations.mk checks.mk benchmarks.mk dist.mk arm.mk macos.mk stamps.mk)
.PHONY: FORCE $(shell grep -hoE '^[a-z][a-z-]*:' $(MAKEFILE_LIST) | tr -d :)
