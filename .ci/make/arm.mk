# The wheel for aarch64, which is cross-compiled and then tested under qemu.

dist-arm:  ## the wheel for aarch64 in build/arm/dist, and tests of it under qemu; needs micromamba
	@for target in arm-wheel arm-test-cpp arm-test-python; do $(MAKE) $$target; done

arm-wheel: $(STAMPS)/arm-venv $(STAMPS)/extra-dist
	@.ci/arm wheel

arm-test-cpp: $(STAMPS)/arm-sysroot
	@.ci/arm test-cpp

arm-test-python:
	@.ci/arm test-python $(WORKERS) $(PYTEST_ARGS)

$(STAMPS)/arm-sysroot: tests/arm/make_sysroot
	@.ci/install-debian $(DEBIAN_BUILD) qemu-user
	$(call step,Debian packages for arm64)
	@$< build/arm/sysroot libc6-dev libstdc++6 $(filter lib% zlib%,$(DEBIAN_BUILD))
	@mkdir -p $(@D) && touch $@

$(STAMPS)/arm-venv: .python-version tests/arm/python tests/arm/requirements.txt $(STAMPS)/arm-sysroot | $(STAMPS)/venv
	@.ci/arm venv $(BUILD_TOOLS)
	@touch $@
