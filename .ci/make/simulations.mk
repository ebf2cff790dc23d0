# Networks and meshes in virtual time.
#
#   make SEED=7 sim    one run of the simulator; with SIM_S=600, fresh seeds for so many seconds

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

# ctest knows only the two rings of members that it has listed during the build.
sim-cpp: cpp-tests  ## the C++ tests with thousands of seeds and crash images; takes hours of processor time
	PEERCORE_SOAK=1 .ci/ctest build/unit -E '^sim\.Rings/'
	PEERCORE_SOAK=1 build/unit/tests/sim/members_sim --gtest_filter='Rings/*' --gtest_brief=1
