# Builds peercore with a toolchain from conda-forge, for `make dist-manylinux` and `make test-platforms`.
# `make check-macos` uses only conda_prefix.
#
# A toolchain is a directory with three prefixes: compiler, libraries and python. They are separate because the
# compiler searches its own prefix, and because Python depends on other versions of the same libraries.
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

if [ "$(uname -m)" != x86_64 ]; then
  echo "This target needs an x86-64 machine, not $(uname -m)."
  exit 1
fi
if ! command -v micromamba >/dev/null; then
  echo "Install micromamba. This target takes its tools from conda-forge."
  exit 1
fi

# conda_prefix PREFIX ARGUMENT…: installs packages, unless the prefix was already created with the same arguments.
conda_prefix() {
  local prefix=$1
  shift
  if [ "$(cat "$prefix/.arguments" 2>/dev/null)" = "$*" ]; then
    return
  fi
  step "From conda-forge: $*"
  rm -rf "$prefix"
  watched conda micromamba create --yes --prefix "$prefix" --override-channels --channel conda-forge "$@"
  echo "$*" >"$prefix/.arguments"
}

# build_wheel TOOLCHAIN [SETTING…]: builds a wheel in TOOLCHAIN/wheel, with these settings of scikit-build-core.
build_wheel() {
  local toolchain=$1
  local python=$toolchain/python/bin/python
  local compiler=$toolchain/compiler/bin/x86_64-conda-linux-gnu-g++
  local settings=(build-dir="$toolchain/objects" cmake.define.PEERCORE_WERROR=ON "${@:2}")

  step "Building for $("$python" --version) with GCC $("$compiler" -dumpfullversion)"
  # Build isolation would change pybind11's path in every run, which defeats the compiler cache.
  xargs "$python" -m pip install -q --root-user-action ignore <<<"$BUILD_TOOLS"
  rm -rf "$toolchain/wheel"
  watched "$(basename "$toolchain")" \
    env CXX="$compiler" CMAKE_PREFIX_PATH="$toolchain/libraries" \
    "$python" -m pip wheel -v --no-deps --no-build-isolation "${settings[@]/#/-C}" -w "$toolchain/wheel" .
}
