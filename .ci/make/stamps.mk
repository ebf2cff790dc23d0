# What the targets need: Debian packages, virtual environments and builds. A file in build/stamps records each one that
# is current.

deps-build:  ## install the Debian packages that the build needs, where missing
	@.ci/install-debian $(DEBIAN_BUILD)

deps: deps-build  ## and the servers that the tests start; none is left running
	@.ci/install-debian $(DEBIAN_TEST)

deps-bench: deps
	@.ci/install-debian $(DEBIAN_BENCH)

deps-check: deps  ## those of bench, lint, sanitize and fuzz as well
	@.ci/install-debian $(DEBIAN_CHECK)

# What the stages of CI share. pip mostly waits or uses one core, so it works beside the compiler.
prepare-ci: deps-check
	@$(MAKE) -j 3 $(STAMPS)/extra-test,examples,typecheck,lint,docs,dist package build/mcp-proxy/bin/mcp-proxy
	@touch $(addprefix $(STAMPS)/extra-,test examples,typecheck lint docs dist demo,mcp)

$(STAMPS)/tools: FORCE
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 15))' \
	  || { echo "peercore needs Python 3.15, and $(PYTHON) is not that. Name it: make PYTHON=python3.15"; exit 1; }
	@$(PYTHON) -c 'import sys; print(sys.base_prefix, sys.version, sys.argv[1:])' $(BUILD_TOOLS) | { $(keep); }

$(STAMPS)/venv: $(STAMPS)/tools | deps-build
	$(call step,Virtual environment $(VENV))
	@rm -rf $(VENV) build/*/venv build/released
	$(PYTHON) -m venv $(VENV)
	$(VENV_PYTHON) -m pip install -q "pip>=26.3.1" $(BUILD_TOOLS)
	@touch $@

# With build isolation: some packages come as source and need setuptools, which an environment lacks.
# pip takes no lock of its own, and under `make -j` two extras would write the packages that they share at once.
# Most modules of these packages are never imported, so none is compiled ahead.
$(STAMPS)/extra-%: pyproject.toml $(STAMPS)/venv
	$(call step,Python packages for $*)
	flock $(VENV) $(VENV_PYTHON) -m pip install -q --no-compile --only-deps ".[$*]"
	@touch $@

# The list as well as the files, because deleting a source changes the build too. So does PEERCORE_POSIX.
$(STAMPS)/native-files: FORCE
	@printf '%s\n' $(sort $(NATIVE_SOURCES)) $(PEERCORE_POSIX) | { $(keep); }

# One build of the extension is installed at a time. The stamp `package` says that the optimized build is installed and
# current, and `any-package` that either build is. A stamp has the time at which its build began, so that a source which
# is edited meanwhile counts as newer. Each build first removes the other's stamp, since it may be interrupted.
$(STAMPS)/package $(STAMPS)/any-package: $(if $(wildcard python/peercore/_core.*.so),,FORCE) $(NATIVE_SOURCES) \
  .ci/install-package .ci/use-sources $(STAMPS)/native-files $(STAMPS)/venv

$(STAMPS)/package:
	$(call step,Building the extension (a few minutes the first time))
	@touch $@.begun && rm -f $(STAMPS)/any-package
	@.ci/install-package $(VENV) build/wheel
	@.ci/use-sources
	@touch -r $@.begun $(STAMPS)/any-package && mv $@.begun $@

$(STAMPS)/any-package:
	$(call step,Building the extension for development)
	@touch $@.begun && rm -f $(STAMPS)/package
	@.ci/install-package $(VENV) build/dev cmake.build-type=Development
	@.ci/use-sources
	@mv $@.begun $@

package: $(STAMPS)/package  ## the optimized extension, as pip builds it
	@$(VENV_PYTHON) -m compileall -q python/peercore

# In a second make, which sees the stamps and the extension as a `package` on the same command line has left them.
# The environment comes first, or both makes would create it at once.
dev-package: | $(STAMPS)/venv $(filter package,$(MAKECMDGOALS))
dev-package:  ## an extension that builds quickly, unless the optimized one is current
	@$(MAKE) -s $(STAMPS)/any-package
	@$(VENV_PYTHON) -m compileall -q python/peercore

test-package: dev-package $(STAMPS)/extra-test

# For whatever measures speed, or works at a fixed pace.
optimized-test-package: package $(STAMPS)/extra-test

# After the extension, if both are asked for: each build fills all cores, and two at once need twice the memory.
unit-tests: | deps-build $(filter package,$(MAKECMDGOALS))
	$(call step,Building the C++ unit tests)
	$(call configure,build/unit,-DCMAKE_BUILD_TYPE=Development)
	$(call build,build/unit,--target $(patsubst %,%_tests,$(filter-out $(IO_COMPONENTS),$(COMPONENTS))))

# Silent, also if it fails: `unit-tests` runs again afterwards, and shows the error.
unit-tests-in-background: | dev-package
	@nice -n 19 $(MAKE) unit-tests >/dev/null 2>&1 || true

cpp-tests: unit-tests
	$(call step,Building the C++ integration tests)
	$(call build,build/unit)

released: $(RELEASES:%=build/released/%/peercore)
build/released/%/peercore: .ci/releases $(STAMPS)/venv
	@.ci/build-release $*

build/outside/installed: tests/outside/package.json
	@.ci/install-outside
	@touch $@

# py-libp2p pins other versions than the tests have.
$(STAMPS)/libp2p-venv: $(addprefix docs/examples/libp2p/,pyproject.toml build-constraints.txt) $(STAMPS)/venv | test-package
	$(call step,The plug-in for libp2p)
	@.ci/venv-on-top build/libp2p/venv
	@.ci/install-debian libffi-dev libgmp-dev libsecp256k1-dev pkg-config
	COINCURVE_IGNORE_SYSTEM_LIB=OFF CMAKE_ARGS=-DVENDORED_LIBRARY_PKG_CONFIG_VERSION=0.2 \
	  build/libp2p/venv/bin/python -m pip install -q --build-constraint $(<D)/build-constraints.txt coincurve==21.0.0
	build/libp2p/venv/bin/python -m pip install -q --no-warn-conflicts -e $(<D)
	@touch $@

# The versions of what peercore is compared with must decide nothing about those of the tests.
$(STAMPS)/bench-venv: pyproject.toml $(STAMPS)/venv | optimized-test-package
	$(call step,Python packages for bench)
	@.ci/venv-on-top build/bench/venv
	build/bench/venv/bin/python -m pip install --only-deps ".[bench]"
	@touch $@

# It needs an older MCP SDK than ours.
build/mcp-proxy/bin/mcp-proxy: | deps-build
	$(PYTHON) -m venv build/mcp-proxy
	build/mcp-proxy/bin/pip install -q mcp-proxy==0.13.0
