# What developers and CI run. Everything generated lands in build/; a second run does only what changed.
#
#   make PYTHON=python3.12 test    another interpreter (the virtual environment is made anew when it changes)
#   make FUZZ_S=600 fuzz           seconds per fuzzer
#   make SOAK_S=600 soak           seconds of the services, and again of a mesh, under load and faults
#   make PYTEST_ARGS="-k overlay" test
#   make SANITIZED=tests/python/node sanitize-python

PYTHON ?= python3
CLANG ?= 14
FUZZ_S ?= 60
SOAK_S ?= 1800
JOBS ?= $(shell nproc)
PYTEST_ARGS ?=
# Not the parity tests nor those of whole programs: the tests of the components make the same native calls in more ways.
SANITIZED ?= $(addprefix tests/python/,bandwidth base crypto dht http_dht members metrics nat node onion outbox pool \
  queue ratelimit registry routing spaces/state transports wire)
DEMO_ARGS ?=
BENCH_ARGS ?=

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
MAKEFLAGS += --no-builtin-rules --no-print-directory

# Builds that differ only in their folder share what the compiler cache has, if their folders are equally deep.
export CCACHE_NOHASHDIR := 1
export CCACHE_BASEDIR := $(CURDIR)
# Without it the cache keeps nothing that was compiled with a precompiled header.
export CCACHE_SLOPPINESS := pch_defines,time_macros

VENV := build/venv
STAMPS := build/stamps
VENV_PYTHON := $(VENV)/bin/python
CLANGXX := clang++-$(CLANG)

PACKAGE_SOURCES := $(shell find python cpp -type f -not -name '*.pyc') \
  CMakeLists.txt README.md LICENSE
CXX_SOURCES := $(shell find cpp tests benchmarks -name '*.cpp')
CXX_HEADERS := $(shell find cpp tests benchmarks -name '*.hpp')
FUZZERS = $(patsubst tests/fuzz/%_fuzz.cpp,%,$(wildcard tests/fuzz/*_fuzz.cpp))
# pip has --only-deps since 26.2.
BUILD_TOOLS = "pip>=26.2" $(shell sed -n 's/^requires = \[\(.*\)\]/\1/p' pyproject.toml | sed 's/", "/" "/g')

DEBIAN_BUILD := g++ cmake ninja-build ccache python3-dev python3-venv libsqlite3-dev libssl-dev libasio-dev \
  libzstd-dev zlib1g-dev libwslay-dev libsodium-dev libgtest-dev libgmock-dev
DEBIAN_TEST := nginx-light redis-server postgresql pgbouncer nats-server mosquitto rabbitmq-server \
  miniupnpd-nftables iproute2 nftables coturn
DEBIAN_BENCH := libbenchmark-dev wrk serf
# The system services that these packages bring. Tests start servers of their own.
SERVICES := nginx redis-server postgresql pgbouncer nats-server mosquitto rabbitmq-server epmd epmd.socket miniupnpd serf \
  coturn
DEBIAN_CHECK := clang-$(CLANG) libclang-rt-$(CLANG)-dev clang-format-$(CLANG) $(DEBIAN_BENCH)
DEBIAN_CROSS := g++-aarch64-linux-gnu qemu-user

step = @printf '\n==> %s\n' '$(1)'
# Rewrites the target only when the text changed, so that what depends on it is rebuilt only then.
keep = mkdir -p $(@D); cat >$@.new; if cmp -s $@.new $@; then rm $@.new; else mv $@.new $@; fi
shown := ^ *\[[0-9]+/[0-9]+\]|[Ee]rror|[Ww]arning:|^Successfully
# Runs a long build, shows its compiler lines and problems, and everything when it fails.
watched = mkdir -p build/log; $(2) 2>&1 | tee build/log/$(1).log \
  | (grep --line-buffered -E '$(shown)' || true) \
  || { tail -n 100 build/log/$(1).log; echo "failed; the whole output: build/log/$(1).log"; exit 1; }
cmake_configure = cmake -S . -B $(1) -G Ninja --log-level=WARNING $(2)
settings = $(addprefix -C ,$(1))
# Compiled tests are kept, whatever the environment says: otherwise each worker compiles them all in every run.
KEPT_BYTECODE := PYTHONDONTWRITEBYTECODE=
# A worker more than cores, because tests wait for a quarter of their time. Files go in the order of their names: by the
# number of their tests, the slowest would come last.
WORKERS = -n $$(($(JOBS) + 1)) --dist loadfile --no-loadscope-reorder
ctest_run = ctest --test-dir $(1) --no-tests=error --output-on-failure -j $(JOBS)
# Of each simulation only the first block of seeds, and crash images of the default journal mode alone.
SLOW_CTESTS := '^sim\..*/[1-9][0-9]*$$|QueueCrash.*/Wal$$'
QUICK_CTEST := -E $(SLOW_CTESTS)
RELEASES := 0.5.9 0.6.0
COMMIT_0.5.9 := 95972f4
COMMIT_0.6.0 := c3596e98

# Installs the packages of its argument that are missing; silent, quick and offline when none is.
# No service starts meanwhile (policy-rc.d), and those that are new will not start with the machine either.
define install_debian
if ! command -v dpkg-query >/dev/null; then \
  echo "Not a Debian system: make sure the equivalents of these are installed: $(1)"; exit 0; \
fi; \
missing=(); \
for package in $(1); do \
  dpkg-query -W -f='$${db:Status-Abbrev}' "$$package" 2>/dev/null | grep -q '^.i' || missing+=("$$package"); \
done; \
[ $${#missing[@]} -gt 0 ] || exit 0; \
printf '\n==> %s\n' "Installing Debian packages: $${missing[*]}"; \
as_root=(env DEBIAN_FRONTEND=noninteractive); \
if [ "$$(id -u)" != 0 ]; then \
  command -v sudo >/dev/null || { echo "Run as root, or install sudo: apt-get install $${missing[*]}"; exit 1; }; \
  as_root=(sudo "$${as_root[@]}"); \
fi; \
new_services=(); \
if command -v systemctl >/dev/null; then \
  for service in $(SERVICES); do \
    [ -n "$$(systemctl is-enabled "$$service" 2>/dev/null | grep -v not-found)" ] || new_services+=("$$service"); \
  done; \
fi; \
if [ ! -e /usr/sbin/policy-rc.d ]; then \
  trap '"$${as_root[@]}" rm -f /usr/sbin/policy-rc.d' EXIT; \
  printf '#!/bin/sh\nexit 101\n' | "$${as_root[@]}" install /dev/stdin /usr/sbin/policy-rc.d; \
fi; \
"$${as_root[@]}" apt-get -o DPkg::Lock::Timeout=300 update -q; \
"$${as_root[@]}" apt-get -o DPkg::Lock::Timeout=300 install -q -y --no-install-recommends "$${missing[@]}"; \
for service in "$${new_services[@]}"; do "$${as_root[@]}" systemctl -q disable "$$service" 2>/dev/null || true; done
endef

# A second environment, build/$(1)/venv, on top of the first: what is installed there comes before what that has.
define venv_on_top
@test -x build/$(1)/venv/bin/python || $(VENV_PYTHON) -m venv --without-pip build/$(1)/venv
@site='import sysconfig; print(sysconfig.get_path("purelib"))'; \
  $(VENV_PYTHON) -c "$$site" >"$$(build/$(1)/venv/bin/python -c "$$site")/base.pth"
endef

.PHONY: help demo test test-cpp test-python test-slow test-all released soak bench sanitize sanitize-address \
        sanitize-thread sanitize-python coverage fuzz lint format deps-build deps deps-bench deps-check package \
        cpp-tests test-outside bench-guard docs dist dist-arm clean FORCE

help:  ## this list
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## */\1\t/' | expand -t 14

DEMO_ACTS ?= switch team
demo: package  ## a stack switched over, then a mesh that outlives a kill -9; with DEMO_ACTS= every act
	$(call step,Demo)
	$(VENV_PYTHON) -m peercore demo $(DEMO_ACTS) $(DEMO_ARGS)

# pip has work for one core only: it installs what pytest needs while the C++ tests run.
test:  ## every component, in a few minutes: test-cpp, then test-python
	@$(MAKE) -j $(JOBS) $(STAMPS)/extra-test test-cpp
	@$(MAKE) test-python

test-cpp: cpp-tests  ## C++ unit tests, simulations and fuzz regressions
	$(call step,C++ unit tests and fuzz regressions)
	$(call ctest_run,build/unit) $(QUICK_CTEST)

test-python: package deps  ## pytest over tests/
	$(call step,Python tests)
	$(KEPT_BYTECODE) $(VENV_PYTHON) -m pytest $(WORKERS) $(PYTEST_ARGS)

test-slow: build/mcp-proxy/bin/mcp-proxy
test-slow: package deps cpp-tests released  ## what test leaves out: released nodes, the queue on PostgreSQL and more
	$(call step,Slow C++ tests)
	$(call ctest_run,build/unit) -R $(SLOW_CTESTS)
	$(call step,Slow Python tests)
	$(KEPT_BYTECODE) $(VENV_PYTHON) -m pytest $(WORKERS) -m "slow and not soak" $(PYTEST_ARGS)

# Files that have such tests: collecting the others takes longer than some of these run.
marked_files = $(shell grep -rl --include='test_*.py' 'mark\.$(1)' tests | sort)
test-outside: package deps build/outside/installed $(STAMPS)/libp2p-venv  ## with Node's programs, Chromium, ntfy, libp2p
	@$(call install_debian,chromium)
	$(call step,Tests with programs of others)
	$(KEPT_BYTECODE) $(VENV_PYTHON) -m pytest $(call marked_files,outside) -m "outside and not libp2p" $(PYTEST_ARGS)
	$(call step,Tests of the plug-in for libp2p)
	$(KEPT_BYTECODE) build/libp2p/venv/bin/python -m pytest $(call marked_files,libp2p) -m libp2p $(PYTEST_ARGS)

# Node 22, which the conformance suite and js-libp2p need, and ntfy. What the machine lacks comes from conda-forge.
build/outside/installed: tests/outside/package.json
	$(call step,Node with its programs and ntfy)
	@rm -rf $(@D)
	@if node -e 'process.exit(+(parseInt(process.versions.node) < 22))' 2>/dev/null \
	  && ntfy serve --help >/dev/null 2>&1; then \
	  mkdir -p $(@D)/bin && ln -s "$$(command -v node)" "$$(command -v ntfy)" $(@D)/bin; \
	elif command -v micromamba >/dev/null; then \
	  micromamba create -q -y -p $(CURDIR)/$(@D) -c conda-forge nodejs=22 ntfy; \
	else echo "Install micromamba, or else Node 22 or later and the ntfy server"; exit 1; fi
	cp $< $(@D) && cd $(@D) && PATH="$$PWD/bin:$$PATH" npm install --ignore-scripts --no-audit --no-fund
	@touch $@

# py-libp2p pins other versions than the tests have.
$(STAMPS)/libp2p-venv: docs/examples/libp2p/pyproject.toml $(STAMPS)/venv | $(STAMPS)/package
	$(call step,The plug-in for libp2p)
	$(call venv_on_top,libp2p)
	build/libp2p/venv/bin/python -m pip install -q --disable-pip-version-check --no-warn-conflicts -e $(<D)
	@touch $@

test-all:  ## test, test-slow, test-outside, then the Python tests under sanitizers
	@$(MAKE) test
	@$(MAKE) test-slow
	@$(MAKE) test-outside
	@$(MAKE) sanitize-python

released: $(RELEASES:%=build/released/%/peercore)
build/released/%/peercore: | $(STAMPS)/venv
	$(call step,Building release $*: its nodes have to understand ours)
	@rm -rf build/released/$* && mkdir -p build/released/$*/source
	@git archive $(COMMIT_$*) | tar -x -C build/released/$*/source
	@$(call watched,released-$*,$(VENV_PYTHON) -m pip install -v --disable-pip-version-check --no-build-isolation \
	  --no-deps --target build/released/$* ./build/released/$*/source)
	@rm -rf build/released/$*/source

soak: package deps cpp-tests  ## long versions of the tests, then services and a mesh under faults, SOAK_S s each
	$(call step,C++ tests with the long crash images and a thousand simulated clusters)
	PEERCORE_SOAK=1 $(call ctest_run,build/unit)
	$(call step,Long Python tests)
	$(VENV_PYTHON) -m pytest -m soak $(PYTEST_ARGS)
	$(call step,All services under load and faults for $(SOAK_S) s)
	$(VENV_PYTHON) -m tests.soak.run --seconds $(SOAK_S) --report build/soak/report.json
	$(call step,A whole mesh under load and faults for $(SOAK_S) s)
	$(KEPT_BYTECODE) $(VENV_PYTHON) -m tests.soak.mesh.run --seconds $(SOAK_S) --report build/soak/mesh/report.json

# --- what is needed ---------------------------------------------------------------------------------------------------

deps-build:  ## install the Debian packages that the build needs, where missing
	@$(call install_debian,$(DEBIAN_BUILD))

deps: deps-build  ## and the servers that the tests start; none is left running
	@$(call install_debian,$(DEBIAN_TEST))

deps-bench: deps
	@$(call install_debian,$(DEBIAN_BENCH))

deps-check: deps  ## those of bench, lint, sanitize and fuzz as well
	@$(call install_debian,$(DEBIAN_CHECK))

$(STAMPS)/tools: FORCE
	@$(PYTHON) -c 'import sys; print(sys.base_prefix, sys.version, sys.argv[1:])' $(BUILD_TOOLS) | { $(keep); }

$(STAMPS)/venv: $(STAMPS)/tools | deps-build
	$(call step,Virtual environment $(VENV))
	@rm -rf $(VENV) build/asan/venv build/bench/venv build/coverage/venv build/libp2p/venv
	$(PYTHON) -m venv $(VENV)
	$(VENV_PYTHON) -m pip install --disable-pip-version-check $(BUILD_TOOLS)
	@touch $@

# With build isolation: some packages come as source and need setuptools, which an environment lacks from Python 3.12 on.
$(STAMPS)/extra-%: pyproject.toml $(STAMPS)/venv
	$(call step,Python packages for $*)
	$(VENV_PYTHON) -m pip install -q --disable-pip-version-check --only-deps ".[$*]"
	@touch $@

# The list as well as the files: a deleted module has to disappear from the installed package too.
$(STAMPS)/package-files: FORCE
	@printf '%s\n' $(sort $(PACKAGE_SOURCES)) | { $(keep); }

# Installed, not editable: the tests see what users get. README.md and LICENSE are part of its metadata.
$(STAMPS)/package: $(PACKAGE_SOURCES) $(STAMPS)/package-files $(STAMPS)/extra-test
	$(call step,Building and installing the package (the first time two or three minutes))
	@$(call watched,package,$(VENV_PYTHON) -m pip install -v --disable-pip-version-check --no-build-isolation \
	  $(call settings,build-dir=build/wheel cmake.define.PEERCORE_WERROR=ON) .)
	@touch $@

package: $(STAMPS)/package

cpp-tests: | deps-build
	$(call step,Building the C++ tests)
	@$(call cmake_configure,build/unit,-DPEERCORE_PYTHON=OFF)
	@cmake --build build/unit

docs: $(STAMPS)/package $(STAMPS)/extra-docs  ## the manual as a site in build/docs/; checks links and docstrings
	$(call step,Manual)
	$(KEPT_BYTECODE) $(VENV_PYTHON) docs/site/build.py build/docs

# --- measuring --------------------------------------------------------------------------------------------------------

# What peercore is compared with is in an environment of its own: its versions decide nothing about the tests'.
$(STAMPS)/bench-venv: pyproject.toml $(STAMPS)/venv | $(STAMPS)/package
	$(call step,Python packages for bench)
	$(call venv_on_top,bench)
	build/bench/venv/bin/python -m pip install --disable-pip-version-check "peercore[bench]"
	@touch $@

# It needs an older MCP SDK than ours.
build/mcp-proxy/bin/mcp-proxy:
	$(PYTHON) -m venv build/mcp-proxy
	build/mcp-proxy/bin/pip install -q --disable-pip-version-check mcp-proxy==0.13.0

bench: build/mcp-proxy/bin/mcp-proxy
bench: deps-bench released $(STAMPS)/package $(STAMPS)/bench-venv  ## the benchmark; its reports in build/bench/
	$(call step,Building the C++ benchmarks)
	@$(call cmake_configure,build/bench,-DPEERCORE_PYTHON=OFF -DPEERCORE_TESTS=OFF -DPEERCORE_BENCHMARKS=ON)
	@cmake --build build/bench
	$(call step,Benchmark)
	build/bench/venv/bin/python -m peercore bench --json build/bench/report.json --markdown build/bench/report.md \
	  --plot build/bench/report.png $(BENCH_ARGS)

bench-guard: deps released $(STAMPS)/package  ## the main rows beside the last release; fails below 0.8 of its speed
	$(call step,Speed beside release $(lastword $(RELEASES)))
	$(VENV_PYTHON) -m benchmarks.guard build/released/$(lastword $(RELEASES))

# --- checking ---------------------------------------------------------------------------------------------------------

sanitize: sanitize-address sanitize-thread sanitize-python  ## C++ tests under ASAN + UBSAN and TSAN, pytest under ASAN

# In build/$(1)/venv only the package, built with the settings $(2), is its own.
define instrumented_package
$(call venv_on_top,$(1))
@$(call watched,$(1)-package,build/$(1)/venv/bin/python -m pip install -v --disable-pip-version-check \
  --no-build-isolation --no-deps --ignore-installed $(call settings,build-dir=build/$(1)/wheel install.strip=false \
  cmake.define.PEERCORE_WERROR=ON $(2)) .)
@touch $@
endef

$(STAMPS)/asan-package: $(STAMPS)/package | deps-check
	$(call step,Building the package with ASAN and UBSAN)
	$(call instrumented_package,asan,cmake.build-type=RelWithDebInfo cmake.define.PEERCORE_SANITIZE=address \
	  cmake.define.CMAKE_CXX_COMPILER=$(CLANGXX))

sanitize-address: | deps-check
	$(call step,C++ tests under ASAN and UBSAN)
	@$(call cmake_configure,build/asan/cpp,-DCMAKE_CXX_COMPILER=$(CLANGXX) -DCMAKE_BUILD_TYPE=RelWithDebInfo \
	  -DPEERCORE_SANITIZE=address -DPEERCORE_PYTHON=OFF)
	@cmake --build build/asan/cpp
	$(call ctest_run,build/asan/cpp) $(QUICK_CTEST)

# Left out: tests that measure memory, because a sanitizer's own memory would be measured with it; the one that uses up
# all file descriptors, because UBSAN needs a pipe to check a vtable; and, below, the tests with other packages' keys,
# because cffi and pyo3 leave memory behind at the end of the process.
NOT_SANITIZED := -m "not rss and not slow and not soak and not outside" -k "not no_file_descriptor_left"
# A process for every few files, as many at once as there are cores: leaks are looked for at the end of a process, and
# the workers of pytest-xdist do not live to see theirs. $(1): the tests of find for the files. $(2): options of ASAN.
sanitized_pytest = find $(SANITIZED) -name 'test_*.py' -not -name test_identity_interop.py $(1) | sort \
  | FAILURES=build/log/sanitize-failed xargs -r -P $(JOBS) -n 12 tests/sanitized_pytest env \
  LD_PRELOAD=$$(clang-$(CLANG) -print-file-name=libclang_rt.asan-$$(uname -m).so) PYTHONMALLOC=malloc \
  ASAN_OPTIONS=detect_leaks=1$(2) UBSAN_OPTIONS=print_stacktrace=1 \
  LSAN_OPTIONS=suppressions=$(CURDIR)/tests/leak_suppressions.txt:print_suppressions=0 \
  build/asan/venv/bin/python -m pytest $(NOT_SANITIZED) $(PYTEST_ARGS)
# Only exact stacks, which are slow, show that a leak is one of asyncpg's and so suppressed.
WITH_ASYNCPG := \( -name 'test_postgres*' \)
# What failed is printed once more at the end, because the other processes go on after it.
sanitize-python: $(STAMPS)/asan-package
	$(call step,Python tests under ASAN and UBSAN with leak check)
	@rm -f build/log/sanitize-failed; failed=; \
	$(call sanitized_pytest,-not $(WITH_ASYNCPG)) || failed=1; \
	$(call sanitized_pytest,$(WITH_ASYNCPG),:fast_unwind_on_malloc=0:malloc_context_size=10) || failed=1; \
	[ -z "$$failed" ] || { cat build/log/sanitize-failed; exit 1; }

# Components that know threads; the others are deciders, which tests/python/project/test_shape.py keeps free of them.
THREADED := base crypto dht net storage
space := $(subst ,, )
sanitize-thread: | deps-check
	$(call step,C++ tests under TSAN)
	@$(call cmake_configure,build/tsan,-DCMAKE_CXX_COMPILER=$(CLANGXX) -DCMAKE_BUILD_TYPE=RelWithDebInfo \
	  -DPEERCORE_SANITIZE=thread -DPEERCORE_PYTHON=OFF)
	@cmake --build build/tsan --target $(THREADED:%=%_tests)
	$(call ctest_run,build/tsan) -R '^($(subst $(space),|,$(THREADED)))\.'

$(STAMPS)/coverage-package: $(STAMPS)/package
	$(call step,Building the package so that it notes which lines run)
	$(call instrumented_package,coverage,cmake.define.PEERCORE_COVERAGE=ON)

# Tests of memory are left out: what is noted takes some, too. What a killed process had noted is lost.
coverage: $(STAMPS)/coverage-package $(STAMPS)/extra-coverage  ## lines that no test runs, in build/coverage/
	$(call step,C++ tests)
	@$(call cmake_configure,build/coverage/unit,-DPEERCORE_COVERAGE=ON -DPEERCORE_PYTHON=OFF)
	@cmake --build build/coverage/unit
	@find build/coverage -name '*.gcda' -delete
	$(call ctest_run,build/coverage/unit)
	$(call step,Python tests)
	COVERAGE_FILE=build/coverage/.coverage build/coverage/venv/bin/python -m pytest $(WORKERS) \
	  -m "not rss and not soak and not outside" \
	  --cov peercore --cov-report html:build/coverage/python.html --cov-report term:skip-covered \
	  $(PYTEST_ARGS)
	$(call step,Lines of C++ that no test runs)
	@mkdir -p build/coverage/cpp.html
	@$(VENV)/bin/gcovr -j $(JOBS) --filter cpp/ --gcov-ignore-parse-errors --merge-lines --sort uncovered-number \
	  --txt --html-details build/coverage/cpp.html/index.html build/coverage

fuzz: | deps-check  ## every fuzzer for FUZZ_S seconds (60); the corpus stays in build/fuzz/corpus
	$(call step,Building the fuzzers)
	@$(call cmake_configure,build/fuzz/cpp,-DCMAKE_CXX_COMPILER=$(CLANGXX) -DCMAKE_BUILD_TYPE=RelWithDebInfo \
	  -DPEERCORE_SANITIZE=address -DPEERCORE_FUZZ=ON -DPEERCORE_PYTHON=OFF -DPEERCORE_TESTS=OFF)
	@cmake --build build/fuzz/cpp
	@$(MAKE) -j $(JOBS) --output-sync=target $(FUZZERS:%=fuzz-%)

fuzz-%: FORCE
	$(call step,Fuzzing $* for $(FUZZ_S) s)
	@mkdir -p build/fuzz/corpus/$* build/fuzz/finds/$* build/log
	@build/fuzz/cpp/tests/fuzz/$*_fuzz -max_total_time=$(FUZZ_S) -timeout=10 -rss_limit_mb=2048 -print_final_stats=1 \
	  -verbosity=1 -artifact_prefix=build/fuzz/finds/$*/ build/fuzz/corpus/$* $(wildcard tests/fuzz/regressions/$*) \
	  2>&1 | tee build/log/fuzz-$*.log | (grep -vE '^#[0-9]+\s+(NEW|REDUCE)' || true) \
	|| { echo "Copy build/fuzz/finds/$*/* to tests/fuzz/regressions/$*/: ctest then runs it"; exit 1; }

lint: $(STAMPS)/package $(STAMPS)/extra-lint $(STAMPS)/extra-docs | deps-check  ## formats, linters, types, shape of the tree
	$(call step,clang-format)
	@clang-format-$(CLANG) --dry-run -Werror $(CXX_SOURCES) $(CXX_HEADERS)
	$(call step,ruff)
	@$(VENV)/bin/ruff check .
	@$(VENV)/bin/ruff format --check .
	$(call step,mypy)
	@$(VENV)/bin/mypy
	$(call step,Shape of the tree)
	@$(VENV_PYTHON) -m pytest -q tests/python/project/test_shape.py
	$(call step,clang-tidy (files that did not change are not looked at again))
	@$(call cmake_configure,build/tidy,-DCMAKE_CXX_COMPILER=$(CLANGXX) -DPEERCORE_BENCHMARKS=ON -DPEERCORE_WERROR=OFF \
	  -DPEERCORE_UNITY=OFF -DCMAKE_DISABLE_PRECOMPILE_HEADERS=ON -DPython_EXECUTABLE=$(CURDIR)/$(VENV_PYTHON))
	@$(MAKE) -j $(JOBS) $(CXX_SOURCES:%=build/tidy/checked/%)

# Headers of others are most of what clang-tidy reads. It takes no precompiled headers, but keeps modules. They hide a
# forgotten include, which for cpp/src the sanitizers' build finds; the plain sources of cpp/bindings do without them.
TIDY_MODULES := tests/lint/module.modulemap
PYBIND_SOURCES = $(shell grep -l '"base/bindings.hpp"' cpp/bindings/*.cpp cpp/bindings/*/*.cpp)
tidy_module = $(if $(filter cpp/src/%,$<),core,$(if $(filter tests/cpp/%,$<),tests,$(if \
  $(filter $(PYBIND_SOURCES),$<),bindings)))
tidy_flags = $(if $(tidy_module),-fmodules -fmodules-cache-path=$(CURDIR)/build/tidy/modules \
  -fmodule-map-file=$(CURDIR)/$(TIDY_MODULES) -include $(CURDIR)/tests/lint/$(tidy_module).hpp)
# A pass is noted under the hash of all that it rests on, outside build/, so that other clones share it as with ccache.
TIDY_CACHE ?= $(or $(CCACHE_DIR),$(HOME)/.cache)/peercore-tidy
TIDY_INPUTS := .clang-tidy cpp/bindings/.clang-tidy tests/.clang-tidy $(TIDY_MODULES) $(wildcard tests/lint/*.hpp)
# The source and those of our headers that it includes, so that a changed header is paid for only by its users.
own_includes = g++ -std=c++20 -MM -MG -nostdinc -nostdinc++ $< \
  $(addprefix -I,cpp/include cpp/src cpp/bindings tests tests/cpp) | tr -s ' \\' '\n' | grep -E '^(cpp|tests|benchmarks)/'
build/tidy/inputs: FORCE
	@{ sha256sum $(TIDY_INPUTS); $(VENV)/bin/clang-tidy --version; $(VENV_PYTHON) -m pybind11 --version; \
	  dpkg-query -W $(DEBIAN_BUILD) 2>/dev/null || true; } | sed 's|$(CURDIR)||g' | { $(keep); }
build/tidy/checked/%: % build/tidy/inputs $(CXX_HEADERS)
	@mkdir -p $(@D) $(TIDY_CACHE)
	@files=$$($(own_includes)); \
	passed=$(TIDY_CACHE)/$$({ cat $$files build/tidy/inputs; echo $< $(tidy_flags); \
	  sed -n '\|/$<"|p' build/tidy/compile_commands.json; } | sed 's|$(CURDIR)||g' | sha256sum | cut -c-64); \
	[ -e $$passed ] || { echo $<; $(VENV)/bin/clang-tidy --quiet -p build/tidy $(addprefix --extra-arg=,$(tidy_flags)) \
	  $< >$@.log 2>&1; } || { cat $@.log; exit 1; }; \
	touch $$passed $@

format: $(STAMPS)/extra-lint | deps-check  ## rewrite the sources as lint wants them
	clang-format-$(CLANG) -i $(CXX_SOURCES) $(CXX_HEADERS)
	$(VENV)/bin/ruff check --fix .
	$(VENV)/bin/ruff format .

# The environment has a second path, inside the sources: to the compiler cache the commands are then those of the package.
# A wheel for other machines brings its libraries along; auditwheel names the oldest glibc that it runs with.
dist: $(STAMPS)/package $(STAMPS)/extra-dist  ## sdist, a manylinux wheel from it, and that tried in an empty environment
	$(call step,Source distribution)
	@rm -rf build/dist && mkdir -p build/dist
	@$(VENV_PYTHON) -c 'from scikit_build_core.build import build_sdist; print(build_sdist("build/dist"))'
	$(call step,Wheel from the source distribution)
	@mkdir -p build/dist/source/build && tar -xzf build/dist/*.tar.gz -C build/dist/source --strip-components=1
	@ln -s $(CURDIR)/$(VENV) build/dist/source/$(VENV)
	@$(call watched,dist,build/dist/source/$(VENV_PYTHON) -m pip wheel -v --disable-pip-version-check --no-deps \
	  --no-build-isolation $(call settings,build-dir=build/wheel cmake.define.PEERCORE_WERROR=ON \
	  cmake.define.PEERCORE_PORTABLE=ON) -w build/dist/plain ./build/dist/source)
	@PATH="$(CURDIR)/$(VENV)/bin:$$PATH" $(VENV_PYTHON) -m auditwheel repair -w build/dist build/dist/plain/*.whl
	$(call step,The wheel alone)
	@$(VENV_PYTHON) -m venv build/dist/venv
	@build/dist/venv/bin/python -m pip install -q --disable-pip-version-check build/dist/*.whl cryptography
	@cd build/dist && venv/bin/python -W error "$(CURDIR)/tests/wheel_alone.py"
	@rm -rf build/dist/venv build/dist/plain build/dist/source && ls -l build/dist

# The environment build/arm/venv has Debian's Python for arm64, under qemu. CMake, the compiler and pip run natively.
ARM_PYTHON := $(CURDIR)/build/arm/venv/bin/python
ARM_TOOLCHAIN := $(CURDIR)/tests/arm/toolchain.cmake
ARM_LIBRARIES := libstdc++6 python3 libpython3-dev $(filter lib% zlib%,$(DEBIAN_BUILD))
# The lines of a file in tests/arm, without its comments.
arm_list = $$(grep -v -e '^\#' -e '^$$' tests/arm/$(1))
arm_install = $(VENV_PYTHON) -m pip install -q --disable-pip-version-check --no-compile --upgrade --only-binary :all: \
  $(patsubst %,--platform manylinux_2_%_aarch64,$(shell seq 17 36)) \
  --python-version "$$($(ARM_PYTHON) -c 'import platform; print(platform.python_version())')" \
  --target "$$($(ARM_PYTHON) -c 'import sysconfig; print(sysconfig.get_path("purelib"))')"
ARM_STEPS := arm-wheel arm-test-cpp arm-test-python
.PHONY: $(ARM_STEPS)
$(ARM_STEPS) $(STAMPS)/arm-venv: export QEMU_LD_PREFIX := $(CURDIR)/build/arm/sysroot
$(ARM_STEPS) $(STAMPS)/arm-venv: export PYTHONDONTWRITEBYTECODE :=

dist-arm:  ## the wheel for aarch64 in build/arm/dist, and tests of it under qemu
	@$(MAKE) arm-wheel
	@$(MAKE) arm-test-cpp
	@$(MAKE) arm-test-python

$(STAMPS)/arm-sysroot: tests/arm/make_sysroot
	@$(call install_debian,$(DEBIAN_BUILD) $(DEBIAN_CROSS))
	$(call step,Debian packages for arm64)
	@$< build/arm/sysroot $(ARM_LIBRARIES)
	@mkdir -p $(@D) && touch $@

$(STAMPS)/arm-venv: tests/arm/python tests/arm/requirements.txt $(STAMPS)/arm-sysroot | $(STAMPS)/venv
	$(call step,Python packages for aarch64)
	@rm -rf build/arm/venv && install -D $< $(ARM_PYTHON)
	@printf 'home = %s/usr/bin\ninclude-system-site-packages = false\n' "$$QEMU_LD_PREFIX" >build/arm/venv/pyvenv.cfg
	@$(arm_install) $(filter-out "pip%,$(BUILD_TOOLS)) -r tests/arm/requirements.txt
	@touch $@

arm-wheel: $(STAMPS)/arm-venv $(STAMPS)/extra-dist
	$(call step,Wheel for aarch64)
	@rm -rf build/arm/dist build/arm/plain
	@$(call watched,dist-arm,CMAKE_TOOLCHAIN_FILE=$(ARM_TOOLCHAIN) SKBUILD_BUILD_DIR=build/arm/wheel \
	  SKBUILD_CMAKE_DEFINE='PEERCORE_WERROR=ON;PEERCORE_PORTABLE=ON' \
	  $(ARM_PYTHON) -c 'from scikit_build_core.build import build_wheel; build_wheel("build/arm/plain")')
	@PATH="$(CURDIR)/$(VENV)/bin:$$PATH" $(VENV_PYTHON) -m auditwheel repair -w build/arm/dist \
	  --ldpaths "$$QEMU_LD_PREFIX/usr/lib/aarch64-linux-gnu:$$QEMU_LD_PREFIX/lib/aarch64-linux-gnu" build/arm/plain/*.whl
	@$(arm_install) --no-deps build/arm/dist/*.whl

# Not the simulations and the fuzzers' regressions: they run the same code, and take longer than all the unit tests.
arm-test-cpp: $(STAMPS)/arm-sysroot
	$(call step,C++ tests for aarch64 under qemu)
	@$(call cmake_configure,build/arm/unit,--toolchain $(ARM_TOOLCHAIN) -DPEERCORE_PYTHON=OFF)
	@cmake --build build/arm/unit --target $(patsubst tests/cpp/%,%_tests,$(wildcard tests/cpp/*))
	$(call ctest_run,build/arm/unit) -E '^(sim|fuzz)\.|_NOT_BUILT'"$$(printf '|%s' $(call arm_list,cpp_left_out.txt))"

arm-test-python:
	$(call step,The wheel for aarch64 under qemu)
	@cd build/arm && $(ARM_PYTHON) -W error $(CURDIR)/tests/wheel_alone.py
	$(ARM_PYTHON) -m pytest $(WORKERS) $(call arm_list,python_tests.txt) $(PYTEST_ARGS)

clean:  ## remove build/
	rm -rf build
