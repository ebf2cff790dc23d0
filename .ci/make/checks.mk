# Sanitizers, fuzzers and coverage.
#
#   make FUZZ_S=600 fuzz    seconds per fuzzer
#   make SANITIZED=tests/python/node sanitize-python
#   make PARTS="tests/cpp/wire tests/fuzz/cbor_fuzz.cpp" sanitize-address fuzz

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

coverage: test-package $(STAMPS)/extra-coverage  ## lines that the tests or the simulator miss, in build/coverage/
	$(call step,Building the package so that it counts which lines run)
	@.ci/venv-on-top build/coverage/venv
	@.ci/install-package build/coverage/venv build/coverage/wheel install.strip=false cmake.define.PEERCORE_COVERAGE=ON
	@SIM_ARGS='$(SIM_ARGS)' .ci/coverage $(WORKERS) $(PYTEST_ARGS)
