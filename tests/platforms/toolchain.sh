# What the checks with tools from conda-forge share.
source "$(dirname "${BASH_SOURCE[0]}")/../../.ci/conda.sh"

# run_tests PYTHON ARGUMENT…: runs pytest. xargs splits PYTEST_ARGS as the shell would, with its quotes.
run_tests() {
  xargs "$1" -m pytest -n "$JOBS" --dist loadfile --max-worker-restart 0 "${@:2}" <<<"${PYTEST_ARGS:-}"
}

# run_native_tests PYTHON: runs the quick tests of the components that have native code.
run_native_tests() {
  step "Quick tests of the native components"
  run_tests "$1" -p tests.plugins.brief_progress -m "$QUICK" $NATIVE_TESTS
}

# install_unoptimised TOOLCHAIN: builds peercore with TOOLCHAIN/cmake, and installs it with the tests' dependencies.
# Optimisation would make the build several times as long.
install_unoptimised() {
  local pip=("$1/python/bin/python" -m pip install -q --no-compile --root-user-action ignore)
  # CMake adds a prefix to the search path by itself only if it lies outside the source tree.
  CMAKE_EXECUTABLE=$1/cmake/bin/cmake build_wheel "$1" cmake.define.CMAKE_INSTALL_RPATH="$1/libraries/lib" \
    cmake.build-type=Debug cmake.define.CMAKE_CXX_FLAGS_DEBUG=-O0
  "${pip[@]}" --only-deps ".[test]"
  "${pip[@]}" --force-reinstall --no-deps "$1"/wheel/*.whl
}

# fails_with TEXT COMMAND…: checks that the command fails, and that its output contains the text.
fails_with() {
  local output
  if output=$("${@:2}" 2>&1) || [[ $output != *"$1"* ]]; then
    printf 'Expected `%s` to fail with "%s". Its output was:\n%s\n' "${*:2}" "$1" "$output"
    return 1
  fi
}
