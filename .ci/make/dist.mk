# The source distribution, and the wheels for this machine's processor.

dist: package $(STAMPS)/extra-dist  ## sdist, a manylinux wheel from it, and that tried in an empty environment
	@.ci/dist

dist-manylinux: $(STAMPS)/extra-dist  ## the wheel for glibc 2.28 in build/manylinux/dist, tested under that glibc
	@.ci/dist-manylinux
	@tests/platforms/glibc-2.28
