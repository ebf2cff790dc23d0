name: Toolchain
description: Adds GCC 16 and CMake 4.4 to a Debian container that has Python and a checkout.

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
    - shell: bash
      run: |
        git config --global --add safe.directory "$PWD"
        micromamba create --yes --prefix /opt/gcc --channel conda-forge gxx=16
        micromamba create --yes --prefix /opt/cmake --channel conda-forge cmake=4.4
        ln -s /opt/cmake/bin/{cmake,ctest} /usr/local/bin
        echo "CXX=/opt/gcc/bin/g++ --sysroot=/" >>"$GITHUB_ENV"
