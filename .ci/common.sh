# What the scripts of this folder share. They expect the Makefile's variables, so run them through `make`.
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# What outlives a clone: released versions by commit, and the records of checks that have passed.
CACHE=${PEERCORE_CI_CACHE:-${CCACHE_DIR:-$HOME/.cache}/peercore}
RECORDS=${PEERCORE_CI_RECORDS:-$CACHE/passed}

step() { printf '\n==> %s\n' "$*"; }

# watched NAME COMMAND…: runs a long build. Shows its compiler lines and problems, and everything when it fails.
watched() {
  local log=build/log/$1.log shown='^ *\[[0-9]+/[0-9]+\]|[Ee]rror|[Ww]arning:|^Successfully'
  shift
  mkdir -p build/log
  "$@" 2>&1 | tee "$log" | (grep --line-buffered -E "$shown" || true) && return
  tail -n 100 "$log"
  echo "failed; the whole output: $log"
  return 1
}

# A cache that cannot be written only costs time later.
not_kept() { echo "warning: $1 cannot be written, so this result is not kept" >&2; }

site_packages() { "$1" -c 'import sysconfig; print(sysconfig.get_path("purelib"))'; }

configure() { cmake -G Ninja --log-level=WARNING -S . -B "$@"; }

run_ctest() { ctest --no-tests=error --output-on-failure -j "$JOBS" --test-dir "$@"; }
