# macOS and the POSIX build, both checked on Linux.

test-posix:  ## the quick tests, the demo and TSAN on the POSIX build, which is the code that macOS runs
	@for step in symbols test-cpp test-python demo sanitize-thread; do $(MAKE) posix-$$step; done

posix-package: $(STAMPS)/posix-package

posix-symbols: posix-package $(STAMPS)/zig
	@.ci/posix-symbols build/posix/venv/lib/*/site-packages/peercore/_core.*.so

posix-test-cpp: | deps-build
	$(call step,C++ unit tests of the POSIX build)
	$(call configure,build/posix/unit,-DCMAKE_BUILD_TYPE=Development -DPEERCORE_POSIX=ON)
	$(call build,build/posix/unit,--target $(COMPONENTS:%=%_tests))
	@.ci/ctest build/posix/unit -E '$(LONG_CTESTS)'

# In this build, tests/conftest.py hides from peercore what only Linux has.
posix-test-python: posix-package $(STAMPS)/extra-test
	$(call step,Python tests of the POSIX build)
	@$(POSIX_PYTHON) -m pytest $(QUICK_PYTEST_ARGS)

posix-demo: posix-package $(STAMPS)/extra-test $(STAMPS)/extra-demo,mcp
	$(call step,Demo of the POSIX build)
	$(POSIX_PYTHON) tests/plugins/hidden_linux.py $(POSIX_PYTHON) -m peercore demo $(DEMO_ACTS) $(DEMO_ARGS)

posix-sanitize-thread:
	@$(MAKE) sanitize-thread TSAN_BUILD=build/posix/tsan TSAN_POSIX=ON

# This installation has a copy of the Python sources. libsodium and the C++ library are shared, as on macOS, so that
# their own calls of Linux do not count as ours.
$(STAMPS)/posix-package: $(NATIVE_SOURCES) $(STAMPS)/native-files $(STAMPS)/venv $(shell find python -name '*.py')
	$(call step,Building the extension without Linux-only calls)
	@touch $@.begun
	@.ci/venv-on-top build/posix/venv
	@.ci/install-package build/posix/venv build/posix/wheel cmake.build-type=Development cmake.define.PEERCORE_POSIX=ON \
	  cmake.define.sodium_LIBRARY="$$(c++ -print-file-name=libsodium.so)" cmake.define.PEERCORE_HAS_STATIC_LIBSTDCXX=OFF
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
