# The variables and functions that the Makefile and the files of this folder share.

PYTHON ?= python3
export CLANG ?= 22
export JOBS ?= $(shell nproc)
FUZZ_S ?= 60
SOAK_S ?= 1800
DEMO_ACTS ?= switch team
PLATFORMS ?= wheel wheel-speed servers slim debian-13

# The Python tests of each folder of bindings: those of the same name, unless others are given here. The parity tests and
# those of whole programs are left out, because the tests of the components make the same native calls in more ways.
BINDINGS := $(sort $(notdir $(shell find cpp/bindings -mindepth 1 -maxdepth 1 -type d)))
TESTS_OF_base := base metrics
TESTS_OF_dht := dht http_dht
TESTS_OF_node := bandwidth nat node transports
TESTS_OF_spaces := spaces/state
tests_of = $(addprefix tests/python/,$(or $(TESTS_OF_$(1)),$(1)))
export NATIVE_TESTS := $(foreach each,$(BINDINGS),$(call tests_of,$(each)))
export SANITIZED ?= $(NATIVE_TESTS)

RELEASES := $(shell cut -d ' ' -f 1 .ci/releases)
LAST_RELEASE := build/released/$(lastword $(RELEASES))

# Debian's compiler, CMake and Python are too old, so those come from the PATH.
export DEBIAN_BUILD := ninja-build ccache libsqlite3-dev libssl-dev libasio-dev libzstd-dev zlib1g-dev libsodium-dev \
  libdeflate-dev libgtest-dev libgmock-dev
DEBIAN_TEST := nginx-light redis-server postgresql pgbouncer nats-server mosquitto rabbitmq-server \
  miniupnpd-nftables iproute2 nftables coturn tinyproxy-bin squid
DEBIAN_BENCH := libbenchmark-dev wrk serf haproxy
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
# The C++ tests that are built, and that the sanitizers and `fuzz` run.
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
LONG_CTESTS := ^(sim|fuzz)\.|QueueCrash|QueueFault|ThatRaces|_NOT_BUILT
# These components work on real sockets or files. Their tests take the longest to build, and count as integration tests.
IO_COMPONENTS := dht net node storage
INTEGRATION_CTESTS = '$(LONG_CTESTS)|^$(call any_of,$(IO_COMPONENTS))\.'
# A worker more than cores, because tests wait for a quarter of their time. Files go in the order of their names: by the
# number of their tests, the slowest would come last. A worker that was restarted would hang in the same test again.
SPARE_WORKERS = 1
WORKERS = -n $$(($(JOBS) + $(SPARE_WORKERS))) --dist loadfile --no-loadscope-reorder --max-worker-restart 0
SIM_ARGS = $(SEED) $(SIM_S:%=--seconds %) --jobs $(JOBS)
# The files that have tests with a marker. Collecting the others takes longer than some of these run.
marked = $(shell grep -rl --include='test_*.py' 'mark\.$(1)' tests | sort)
# The tests that need no target of their own.
export ORDINARY := not (released or outside or soak)
export QUICK := not (integration or slow) and $(ORDINARY)
QUICK_PYTEST_ARGS = $(WORKERS) -p tests.plugins.brief_progress -p tests.plugins.quick_files -m "$(QUICK)" $(PYTEST_ARGS)
HELP = grep -hE '^[a-z-]+:.*\#\#' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*\#\# */\1\t/' | expand -t 18
