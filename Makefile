# What developers and CI run. Everything generated lands in build/, and a second run does only what has changed.
# Longer recipes are scripts in .ci/.
#
#   make PYTHON=python3.12 test    another interpreter (the virtual environment is made anew when it changes)
#   make FUZZ_S=600 fuzz           seconds per fuzzer
#   make SOAK_S=600 soak           seconds of the services and of a mesh under load and faults
#   make SEED=7 sim                one run of the simulator; with SIM_S=600, fresh seeds for so many seconds
#   make BASE=HEAD~3 test-changed  what to compare with, instead of origin/main
#   make PYTEST_ARGS="-k overlay" test
#   make SANITIZED=tests/python/node sanitize-python
#   make PARTS="tests/cpp/wire tests/fuzz/cbor_fuzz.cpp" sanitize-address fuzz
#   make PLATFORMS="oldest newest" test-platforms

PYTHON ?= python3
# The default version of Debian 12, or of Debian 13.
export CLANG ?= $(if $(filter 13.%,$(file </etc/debian_version)),19,14)
export JOBS ?= $(shell nproc)
FUZZ_S ?= 60
SOAK_S ?= 1800
DEMO_ACTS ?= switch team
PLATFORMS ?= oldest newest wheel wheel-speed servers slim debian-13

# The Python tests of each folder of bindings: those of the same name, unless others are given here. The parity tests and
# those of whole programs are left out, because the tests of the components make the same native calls in more ways.
BINDINGS := $(sort $(notdir $(shell find cpp/bindings -mindepth 1 -maxdepth 1 -type d)))
TESTS_OF_base := base metrics
TESTS_OF_dht := dht http_dht
TESTS_OF_node := bandwidth nat node transports
TESTS_OF_queue := outbox queue
TESTS_OF_spaces := spaces/state
tests_of = $(addprefix tests/python/,$(or $(TESTS_OF_$(1)),$(1)))
export NATIVE_TESTS := $(foreach each,$(BINDINGS),$(call tests_of,$(each)))
export SANITIZED ?= $(NATIVE_TESTS)

RELEASES := $(shell cut -d ' ' -f 1 .ci/releases)
LAST_RELEASE := build/released/$(lastword $(RELEASES))

export DEBIAN_BUILD := g++ cmake ninja-build ccache python3-dev python3-venv libsqlite3-dev libssl-dev libasio-dev \
  libzstd-dev zlib1g-dev libsodium-dev libgtest-dev libgmock-dev
DEBIAN_TEST := nginx-light redis-server postgresql pgbouncer nats-server mosquitto rabbitmq-server \
  miniupnpd-nftables iproute2 nftables coturn tinyproxy-bin squid
DEBIAN_BENCH := libbenchmark-dev wrk serf
DEBIAN_CHECK := clang-$(CLANG) libclang-rt-$(CLANG)-dev clang-format-$(CLANG) $(DEBIAN_BENCH)

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
MAKEFLAGS += --no-builtin-rules --no-print-directory
# Two targets on one command line may need different builds of the extension, and only one can be installed. Recipes
# that gain from parallel work start a second make with -j.
ifeq ($(MAKELEVEL),0)
.NOTPARALLEL:
endif

# Builds that differ only in their folder share what the compiler cache has, if their folders are equally deep.
export CCACHE_NOHASHDIR := 1
export CCACHE_BASEDIR := $(CURDIR)
# Without it the cache keeps nothing that was compiled with a precompiled header.
export CCACHE_SLOPPINESS := pch_defines,time_macros
export CMAKE_CXX_LINKER_LAUNCHER := $(CURDIR)/.ci/cached-link
export PIP_DISABLE_PIP_VERSION_CHECK := 1
# Whatever the environment says. Otherwise every process of a test would compile the package again.
export PYTHONDONTWRITEBYTECODE :=
# The order of sets decides what happens in a simulated scenario, which would otherwise fail by chance.
# The release check chooses a random seed.
HASH_SEED ?= 0
test-python test-integration-python test-long posix-test-python: export PYTHONHASHSEED := $(HASH_SEED)

export VENV := build/venv
STAMPS := build/stamps
VENV_PYTHON := $(VENV)/bin/python
POSIX_PYTHON := build/posix/venv/bin/python
NATIVE_SOURCES := $(shell find cpp -type f) CMakeLists.txt pyproject.toml
CXX_SOURCES := $(shell find cpp tests benchmarks -name '*.cpp')
CXX_HEADERS := $(shell find cpp tests benchmarks -name '*.hpp')
# The C++ tests that `unit-tests` builds, and that the sanitizers and `fuzz` run.
PARTS = $(wildcard tests/cpp/* tests/sim tests/fuzz/*_fuzz.cpp)
COMPONENTS = $(notdir $(filter tests/cpp/%,$(PARTS)))
SIMULATIONS = $(notdir $(filter tests/sim,$(PARTS)))
FUZZERS = $(patsubst tests/fuzz/%_fuzz.cpp,%,$(filter tests/fuzz/%,$(PARTS)))
export BUILD_TOOLS = $(shell sed -n 's/^requires = \[\(.*\)\]/\1/p' pyproject.toml | sed 's/", "/" "/g')

step = @printf '\n==> %s\n' '$(1)'
# Rewrites the target only when the text changed, so that what depends on it is rebuilt only then.
keep = mkdir -p $(@D); cat >$@.$$$$; if cmp -s $@.$$$$ $@; then rm $@.$$$$; else mv $@.$$$$ $@; fi
configure = @cmake -S . -B $(1) -G Ninja --log-level=WARNING -DPEERCORE_PYTHON=OFF $(2)
with_sanitizer = -DCMAKE_CXX_COMPILER=clang++-$(CLANG) -DCMAKE_BUILD_TYPE=RelWithDebInfo -DPEERCORE_SANITIZE=$(1)
build = @bash -c 'source .ci/common.sh && watched "$$@"' - $(subst /,-,$(1:build/%=%)) cmake --build $(1) $(2)
any_of = ($(shell tr ' ' '|' <<<'$(strip $(1))'))
# Of each simulation only the first block of seeds is quick, and of the crash images those of the default journal mode.
SLOW_CTESTS := '^sim\..*/[1-9][0-9]*$$|QueueCrash.*/Wal$$'
INTEGRATION_CTESTS := '^(sim|fuzz)\.|QueueCrash|QueueFault|ThatRaces|_NOT_BUILT'
# A worker more than cores, because tests wait for a quarter of their time. Files go in the order of their names: by the
# number of their tests, the slowest would come last. A worker that was restarted would hang in the same test again.
WORKERS = -n $$(($(JOBS) + 1)) --dist loadfile --no-loadscope-reorder --max-worker-restart 0
SIM_ARGS = $(SEED) $(SIM_S:%=--seconds %) --jobs $(JOBS)
# The files that have tests with a marker. Collecting the others takes longer than some of these run.
marked = $(shell grep -rl --include='test_*.py' 'mark\.$(1)' tests | sort)
export ON_EVERY_CHANGE := not (released or outside or soak)
export QUICK := not (integration or slow) and $(ON_EVERY_CHANGE)
QUICK_PYTEST_ARGS = $(WORKERS) -p tests.plugins.brief_progress -p tests.plugins.quick_files -m "$(QUICK)" $(PYTEST_ARGS)
HELP = grep -hE '^[a-z-]+:.*\#\#' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*\#\# */\1\t/' | expand -t 18

.PHONY: FORCE $(shell grep -oE '^[a-z][a-z-]*:' Makefile | tr -d :)

help:  ## this list
	@$(HELP)

demo:  ## a stack switched over, then a mesh that outlives a kill -9; with DEMO_ACTS= every act
	@$(MAKE) -s -j 2 package $(STAMPS)/extra-demo,mcp
	$(call step,Demo)
	$(VENV_PYTHON) -m peercore demo $(DEMO_ACTS) $(DEMO_ARGS)

docs: test-package $(STAMPS)/extra-docs  ## the manual as a site in build/docs/; checks links and docstrings
	$(call step,Manual)
	$(VENV_PYTHON) docs/site/build.py build/docs

clean:  ## remove what was built
	rm -rf build python/peercore/_core.*.so

# --- testing ----------------------------------------------------------------------------------------------------------

# pip and pytest leave cores idle, so the C++ tests are built meanwhile.
test:  ## the quick tests of every component, which need no server and no root
	@$(MAKE) -s -j 2 test-python unit-tests-in-background
	@$(MAKE) -s test-cpp
	$(call step,All quick tests have passed. Other targets run what they leave out)
	@$(HELP) | grep -E '^(test-(integration|releases|lowest|outside|long)|sanitize) '

test-changed: test-package $(STAMPS)/extra-examples,typecheck deps  ## the tests of what differs from origin/main, and of its users
	@$(VENV_PYTHON) .ci/changed_tests.py $(BASE) -- $(WORKERS) $(PYTEST_ARGS)

test-changed-cpp: cpp-tests
	$(call step,C++ tests without the slow ones)
	@.ci/ctest build/unit -E $(SLOW_CTESTS)

test-cpp: unit-tests  ## the C++ half of test
	$(call step,C++ unit tests)
	@.ci/ctest build/unit -E $(INTEGRATION_CTESTS)

test-python: test-package  ## the Python half of test
	$(call step,Python tests)
	@$(VENV_PYTHON) -m pytest $(QUICK_PYTEST_ARGS)

test-integration:  ## the tests that need servers, namespaces, many processes or real seconds
	@$(MAKE) test-integration-cpp
	@$(MAKE) test-integration-python

test-integration-cpp: cpp-tests
	$(call step,C++ simulations and fuzz regressions)
	.ci/ctest build/unit -R $(INTEGRATION_CTESTS)

test-integration-python: test-package $(STAMPS)/extra-examples,typecheck deps build/mcp-proxy/bin/mcp-proxy
	$(call step,Python integration tests)
	$(VENV_PYTHON) -m pytest $(WORKERS) -p tests.plugins.slowest_files \
	  -m "(integration or slow) and $(ON_EVERY_CHANGE)" $(PYTEST_ARGS)

test-releases: test-package deps released  ## the tests beside earlier releases, which it builds
	$(call step,Tests beside earlier releases)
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

test-platforms: deps-build  ## other toolchains, distributions and servers, and the manylinux wheel; needs root
	@for platform in $(PLATFORMS); do tests/platforms/$$platform; done

# What only some of the scripts need.
test-platforms: $(if $(filter wheel wheel-speed,$(PLATFORMS)),dist-manylinux)
test-platforms: $(if $(filter wheel wheel-speed servers,$(PLATFORMS)),optimized-test-package deps)

test-all:  ## test, test-integration, test-releases, test-outside, then the Python tests under sanitizers
	@for target in test test-integration test-releases test-outside sanitize-python; do $(MAKE) $$target; done

sim sim-breaks: export PEERCORE_ASSERTIONS := 1
sim: test-package  ## whole meshes in virtual time, under faults
	$(VENV_PYTHON) -m tests.sim.mesh $(SIM_ARGS)

sim-breaks: test-package  ## that the simulator notices deliberate breaks
	$(VENV_PYTHON) -m tests.sim.mesh.breaks

sim-flat: test-package  ## that nothing grows over 100,000 simulated operations
	$(VENV_PYTHON) -m tests.sim.mesh.flat

sim-fleet: test-package  ## 250 simulated members that start at once, work, and lose a hub
	$(VENV_PYTHON) -m tests.sim.mesh.fleet

sim-long:  ## sim-fleet, sim-flat and sim-breaks, two at a time
	@$(MAKE) -j 2 --output-sync=target sim-fleet sim-flat sim-breaks

sim-lines: test-package $(STAMPS)/extra-coverage  ## the lines of the protocols that the simulator does not reach
	@.ci/sim-lines $(SIM_ARGS)

# ctest knows only the two rings of members that it has listed during the build.
sim-cpp: cpp-tests  ## the C++ tests with thousands of seeds and crash images; takes hours of processor time
	PEERCORE_SOAK=1 .ci/ctest build/unit -E '^sim\.Rings/'
	PEERCORE_SOAK=1 build/unit/tests/sim/members_sim --gtest_filter='Rings/*' --gtest_brief=1

test-long: test-package deps released  ## the long versions of Python tests
	$(call step,Long Python tests)
	$(VENV_PYTHON) -m pytest -n $$(($(JOBS) + 1)) --dist worksteal -o faulthandler_timeout=1800 $(call marked,soak) \
	  -m soak $(PYTEST_ARGS)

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

# --- checking ---------------------------------------------------------------------------------------------------------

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

sanitize: sanitize-address sanitize-thread sanitize-python  ## C++ tests under ASAN + UBSAN and TSAN, pytest under ASAN

sanitize-address: | deps-check
	$(call step,C++ tests under ASAN and UBSAN)
	$(call configure,build/asan/cpp,$(call with_sanitizer,address))
	$(call build,build/asan/cpp,--target $(COMPONENTS:%=%_tests) $(SIMULATIONS:%=tests/%/all) $(FUZZERS:%=%_regressions))
	.ci/ctest build/asan/cpp -R '^$(call any_of,$(COMPONENTS:%=%\.) $(SIMULATIONS:%=%\.) $(FUZZERS:%=fuzz\.%$$))' \
	  -E $(SLOW_CTESTS)

# Only these components know threads. tests/python/project/test_shape.py keeps the others free of them.
THREADED := base|crypto|dht|net|storage
THREADED_PARTS = $(filter $(subst |, ,$(THREADED)),$(COMPONENTS))
TSAN_BUILD := build/tsan
TSAN_POSIX := OFF
sanitize-thread: | deps-check
ifneq ($(THREADED_PARTS),)
	$(call step,C++ tests under TSAN)
	$(call configure,$(TSAN_BUILD),$(call with_sanitizer,thread) -DPEERCORE_POSIX=$(TSAN_POSIX))
	$(call build,$(TSAN_BUILD),--target $(THREADED_PARTS:%=%_tests))
	.ci/ctest $(TSAN_BUILD) -R '^$(call any_of,$(THREADED_PARTS))\.'
endif

sanitize-python: test-package $(STAMPS)/sanitized-package
	@.ci/sanitize-python $(PYTEST_ARGS)

sanitize-changed:  ## the sanitizers and a short fuzz run, for the C++ code that has not passed them as it is
	@.ci/unless-passed --parts $(PARTS) -- make sanitize-address sanitize-thread
	@.ci/unless-passed --parts tests/cpp/base tests/cpp/net -- make posix-sanitize-thread
	@.ci/unless-passed --parts $(filter tests/fuzz/%,$(PARTS)) -- make fuzz FUZZ_S=5
	@$(foreach each,$(BINDINGS), \
	  .ci/unless-passed --bindings $(each) make sanitize-python SANITIZED='$(call tests_of,$(each))' \
	    PYTEST_ARGS='-m "$(QUICK) and not rss"';)

# This installation has a copy of the Python sources.
$(STAMPS)/sanitized-package: $(NATIVE_SOURCES) $(STAMPS)/native-files $(STAMPS)/venv \
  $(shell find python -name '*.py') | deps-check
	$(call step,Building the package with ASAN and UBSAN)
	@touch $@.begun
	@.ci/venv-on-top build/asan/venv
	@.ci/install-package build/asan/venv build/asan/wheel install.strip=false cmake.build-type=RelWithDebInfo \
	  cmake.define.PEERCORE_SANITIZE=address cmake.define.CMAKE_CXX_COMPILER=clang++-$(CLANG)
	@mv $@.begun $@

fuzz: | deps-check  ## every fuzzer for FUZZ_S seconds (60); the corpus stays in build/fuzz/corpus
	$(call step,Building the fuzzers)
	$(call configure,build/fuzz/cpp,$(call with_sanitizer,address) -DPEERCORE_FUZZ=ON -DPEERCORE_TESTS=OFF)
	$(call build,build/fuzz/cpp,--target $(FUZZERS:%=%_fuzz))
	@$(MAKE) -j $(JOBS) --output-sync=target $(FUZZERS:%=fuzz-%)

fuzz-%: FORCE
	@.ci/fuzz $* $(FUZZ_S)

coverage: test-package $(STAMPS)/extra-coverage  ## lines that no test runs, in build/coverage/
	$(call step,Building the package so that it counts which lines run)
	@.ci/venv-on-top build/coverage/venv
	@.ci/install-package build/coverage/venv build/coverage/wheel install.strip=false cmake.define.PEERCORE_COVERAGE=ON
	@.ci/coverage $(WORKERS) $(PYTEST_ARGS)

# --- measuring --------------------------------------------------------------------------------------------------------

prepare-bench: deps-bench released optimized-test-package $(STAMPS)/bench-venv build/mcp-proxy/bin/mcp-proxy
	$(call step,Building the C++ benchmarks)
	$(call configure,build/bench,-DPEERCORE_TESTS=OFF -DPEERCORE_BENCHMARKS=ON)
	$(call build,build/bench)

bench: prepare-bench  ## reports in build/bench/
	$(call step,Benchmark)
	build/bench/venv/bin/python -m peercore bench --json build/bench/report.json --markdown build/bench/report.md \
	  --plot build/bench/report.png $(BENCH_ARGS)

figures: prepare-bench  ## the main rows, written into the README and the manual
	$(call step,Recording the figures)
	build/bench/venv/bin/python -m benchmarks.figures record

bench-guard: deps $(LAST_RELEASE)/peercore optimized-test-package  ## the main rows; fails below 0.8 of the last release
	$(call step,Speed beside release $(lastword $(RELEASES)))
	$(VENV_PYTHON) -m benchmarks.guard $(LAST_RELEASE)

# --- distributing -----------------------------------------------------------------------------------------------------

dist: package $(STAMPS)/extra-dist  ## sdist, a manylinux wheel from it, and that tried in an empty environment
	@.ci/dist

dist-manylinux: $(STAMPS)/extra-dist  ## the wheel for glibc 2.28 in build/manylinux/dist, tested under that glibc
	@.ci/dist-manylinux
	@tests/platforms/glibc-2.28

dist-arm:  ## the wheel for aarch64 in build/arm/dist, and tests of it under qemu
	@for target in arm-wheel arm-test-cpp arm-test-python; do $(MAKE) $$target; done

arm-wheel: $(STAMPS)/arm-venv $(STAMPS)/extra-dist
	@.ci/arm wheel

arm-test-cpp: $(STAMPS)/arm-sysroot
	@.ci/arm test-cpp

arm-test-python:
	@.ci/arm test-python $(WORKERS) $(PYTEST_ARGS)

$(STAMPS)/arm-sysroot: tests/arm/make_sysroot
	@.ci/install-debian $(DEBIAN_BUILD) g++-aarch64-linux-gnu qemu-user
	$(call step,Debian packages for arm64)
	@$< build/arm/sysroot libstdc++6 python3 libpython3-dev $(filter lib% zlib%,$(DEBIAN_BUILD))
	@mkdir -p $(@D) && touch $@

$(STAMPS)/arm-venv: tests/arm/python tests/arm/requirements.txt $(STAMPS)/arm-sysroot | $(STAMPS)/venv
	@.ci/arm venv $(BUILD_TOOLS)
	@touch $@

# --- macOS and the POSIX build ----------------------------------------------------------------------------------------

test-posix:  ## the quick tests, the demo and TSAN on the POSIX build, which is the code that macOS runs
	@for step in symbols test-cpp test-python demo sanitize-thread; do $(MAKE) posix-$$step; done

posix-package: $(STAMPS)/posix-package

posix-symbols: posix-package $(STAMPS)/zig
	@.ci/posix-symbols build/posix/venv/lib/*/site-packages/peercore/_core.*.so

posix-test-cpp: | deps-build
	$(call step,C++ unit tests of the POSIX build)
	$(call configure,build/posix/unit,-DCMAKE_BUILD_TYPE=Development -DPEERCORE_POSIX=ON)
	$(call build,build/posix/unit,--target $(COMPONENTS:%=%_tests))
	@.ci/ctest build/posix/unit -E $(INTEGRATION_CTESTS)

# In this build, tests/conftest.py hides from peercore what only Linux has.
posix-test-python: posix-package $(STAMPS)/extra-test
	$(call step,Python tests of the POSIX build)
	@$(POSIX_PYTHON) -m pytest $(QUICK_PYTEST_ARGS)

posix-demo: posix-package $(STAMPS)/extra-test $(STAMPS)/extra-demo,mcp
	$(call step,Demo of the POSIX build)
	$(POSIX_PYTHON) tests/plugins/hidden_linux.py $(POSIX_PYTHON) -m peercore demo $(DEMO_ACTS) $(DEMO_ARGS)

posix-sanitize-thread:
	@$(MAKE) sanitize-thread TSAN_BUILD=build/posix/tsan TSAN_POSIX=ON

# This installation has a copy of the Python sources. libsodium is shared, as on macOS, so that its own calls of Linux
# do not count as ours.
$(STAMPS)/posix-package: $(NATIVE_SOURCES) $(STAMPS)/native-files $(STAMPS)/venv $(shell find python -name '*.py')
	$(call step,Building the extension without Linux-only calls)
	@touch $@.begun
	@.ci/venv-on-top build/posix/venv
	@.ci/install-package build/posix/venv build/posix/wheel cmake.build-type=Development cmake.define.PEERCORE_POSIX=ON \
	  cmake.define.sodium_LIBRARY="$$(c++ -print-file-name=libsodium.so)"
	@$(POSIX_PYTHON) -c 'from peercore import _core; assert _core.POSIX, _core.__file__'
	@mv $@.begun $@

check-macos: $(STAMPS)/zig  ## cross-compile and link the extension for macOS on arm64; needs micromamba
	@.ci/check-macos

# A C++ compiler, with the headers and the list of symbols of macOS's system library.
$(STAMPS)/zig: tests/macos/requirements.txt | $(STAMPS)/venv
	$(call step,Python package ziglang)
	@rm -rf build/macos/zig build/macos/objects
	$(VENV_PYTHON) -m pip install -q --no-compile --target build/macos/zig -r $<
	@touch $@

# --- what is needed ---------------------------------------------------------------------------------------------------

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
	@$(MAKE) -j 3 $(STAMPS)/extra-test,examples,typecheck,lint,docs,dist package unit-tests build/mcp-proxy/bin/mcp-proxy
	@touch $(addprefix $(STAMPS)/extra-,test examples,typecheck lint docs dist demo,mcp)

$(STAMPS)/tools: FORCE
	@$(PYTHON) -c 'import sys; print(sys.base_prefix, sys.version, sys.argv[1:])' $(BUILD_TOOLS) | { $(keep); }

# pip has --only-deps since 26.2.
$(STAMPS)/venv: $(STAMPS)/tools | deps-build
	$(call step,Virtual environment $(VENV))
	@rm -rf $(VENV) build/*/venv build/released
	$(PYTHON) -m venv $(VENV)
	$(VENV_PYTHON) -m pip install -q "pip>=26.2" $(BUILD_TOOLS)
	@touch $@

# With build isolation: some packages come as source and need setuptools, which an environment lacks from Python 3.12 on.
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
	$(call build,build/unit,--target $(COMPONENTS:%=%_tests))

# Silent, also if it fails: `unit-tests` runs again afterwards, and shows the error.
unit-tests-in-background: | dev-package
	@nice -n 19 $(MAKE) unit-tests >/dev/null 2>&1 || true

cpp-tests: unit-tests
	$(call step,Building the C++ simulations and fuzz regressions)
	$(call build,build/unit)

released: $(RELEASES:%=build/released/%/peercore)
build/released/%/peercore: .ci/releases $(STAMPS)/venv
	@.ci/build-release $*

build/outside/installed: tests/outside/package.json
	@.ci/install-outside
	@touch $@

# py-libp2p pins other versions than the tests have.
$(STAMPS)/libp2p-venv: docs/examples/libp2p/pyproject.toml $(STAMPS)/venv | test-package
	$(call step,The plug-in for libp2p)
	@.ci/venv-on-top build/libp2p/venv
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
