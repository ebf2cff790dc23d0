# What the checks with tools from conda-forge share.
source "$(dirname "${BASH_SOURCE[0]}")/../../.ci/conda.sh"

# run_tests PYTHON ARGUMENT…: runs pytest. xargs splits PYTEST_ARGS as the shell would, with its quotes.
run_tests() {
  xargs "$1" -m pytest -n "$JOBS" --dist loadfile --max-worker-restart 0 "${@:2}" <<<"${PYTEST_ARGS:-}"
}

# fails_with TEXT COMMAND…: checks that the command fails, and that its output contains the text.
fails_with() {
  local output
  if output=$("${@:2}" 2>&1) || [[ $output != *"$1"* ]]; then
    printf 'Expected `%s` to fail with "%s". Its output was:\n%s\n' "${*:2}" "$1" "$output"
    return 1
  fi
}
