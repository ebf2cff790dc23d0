# The parts of `test` and `test-integration`, and the test targets that are too long for every change.
#
#   make SOAK_S=600 soak    seconds of the services and of a mesh under load and faults
#   make PLATFORMS="wheel servers" test-platforms

test-changed-cpp: cpp-tests
	$(call step,C++ tests without the slow ones)
	@.ci/ctest build/unit -E $(SLOW_CTESTS)

test-cpp: unit-tests  ## the C++ half of test
	$(call step,C++ unit tests)
	@.ci/ctest build/unit -E $(INTEGRATION_CTESTS)

test-python: test-package  ## the Python half of test
	$(call step,Python tests)
	@$(VENV_PYTHON) -m pytest $(QUICK_PYTEST_ARGS)

test-integration-cpp: cpp-tests
	$(call step,C++ tests of I/O with the simulations and fuzz regressions)
	.ci/ctest build/unit -R $(INTEGRATION_CTESTS) -E $(SLOW_CTESTS)

test-integration-python test-extended: test-package $(STAMPS)/extra-examples,typecheck deps build/mcp-proxy/bin/mcp-proxy

test-integration-python:
	$(call step,Python integration tests)
	$(VENV_PYTHON) -m pytest $(WORKERS) -p tests.plugins.slowest_files \
	  -m "(integration or slow) and not extended and $(ORDINARY)" $(PYTEST_ARGS)

test-extended: cpp-tests  ## the integration tests that only the release check runs
	$(call step,The other seeds of the C++ simulations)
	.ci/ctest build/unit -R $(SLOW_CTESTS)
	$(call step,Extended Python tests)
	$(VENV_PYTHON) -m pytest $(WORKERS) -p tests.plugins.slowest_files -m "extended and $(ORDINARY)" $(PYTEST_ARGS)

test-releases: test-package deps released  ## the tests beside the last release, which it builds
	$(call step,Tests beside the last release)
	$(VENV_PYTHON) -m pytest $(WORKERS) $(call marked,released) -m released $(PYTEST_ARGS)

test-lowest: test-package deps $(STAMPS)/extra-lowest  ## the tests of the extras, on the oldest versions that they allow
	@.ci/lowest $(WORKERS) $(PYTEST_ARGS)

test-outside: test-package deps build/outside/installed $(STAMPS)/libp2p-venv  ## with Node, Chromium, ntfy, libp2p
test-outside: $(STAMPS)/extra-examples,typecheck
	@.ci/install-debian chromium
	$(call step,Tests with programs of others)
	$(VENV_PYTHON) -m pytest $(call marked,outside) -m "outside and not libp2p" $(PYTEST_ARGS)
	$(call step,Tests of the plug-in for libp2p)
	build/libp2p/venv/bin/python -m pytest $(call marked,libp2p) -m libp2p $(PYTEST_ARGS)

test-platforms: deps-build  ## other distributions and servers, and the manylinux wheel; needs root
	@for platform in $(PLATFORMS); do tests/platforms/$$platform; done

# What only some of the scripts need.
test-platforms: $(if $(filter wheel wheel-speed,$(PLATFORMS)),dist-manylinux)
test-platforms: $(if $(filter wheel wheel-speed servers,$(PLATFORMS)),optimized-test-package deps)

# Some benchmarks need libraries that only the `bench` extra has.
LONG_BENCH_TESTS := tests/python/bench/test_bench.py
LONG_PYTEST = -m pytest -n $$(($(JOBS) + 1)) --dist worksteal -o faulthandler_timeout=1800 -m soak $(PYTEST_ARGS)
test-long: prepare-bench  ## the long versions of Python tests
	$(call step,Long Python tests)
	$(VENV_PYTHON) $(LONG_PYTEST) $(filter-out $(LONG_BENCH_TESTS),$(call marked,soak))
	build/bench/venv/bin/python $(LONG_PYTEST) $(LONG_BENCH_TESTS)

soak: optimized-test-package deps released  ## the services and a whole mesh under load and faults, for SOAK_S seconds
	$(call step,The services and a whole mesh under load and faults for $(SOAK_S) s)
	@$(MAKE) -j 2 --keep-going soak-services soak-mesh

# These two work at a fixed pace. Together they need less than two cores.
soak-services: optimized-test-package deps
	$(VENV_PYTHON) -m tests.soak.run --seconds $(SOAK_S) --report build/soak/report.json

soak-mesh: optimized-test-package deps released
	$(VENV_PYTHON) -m tests.soak.mesh.run --seconds $(SOAK_S) --report build/soak/mesh/report.json

release-check:  ## all of CI with nothing skipped, and the checks that are too long for every change
	@.ci/run --release
