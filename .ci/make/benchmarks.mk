# Measuring speed.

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
