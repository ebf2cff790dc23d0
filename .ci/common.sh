# What the scripts of this folder share. They expect the Makefile's variables, so run them through `make`.
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# What outlives a clone: released versions by commit, and the records of checks that have passed.
CACHE=${PEERCORE_CI_CACHE:-${CCACHE_DIR:-$HOME/.cache}/peercore}
RECORDS=${PEERCORE_CI_RECORDS:-$CACHE/passed}

step() { printf '\n==> %s\n' "$*"; }

# changed_since_release PATHSPEC…: prints those of these files that differ from the last release, or are new.
changed_since_release() {
  git diff --name-only "$(tail -n 1 .ci/releases | cut -d ' ' -f 2)" -- "$@" \
    && git ls-files --others --exclude-standard -- "$@"
}

# same_as_released PATHSPEC…: whether these files are as in the last release, which has passed every check. The parent
# commit would prove nothing, since it may never have been checked.
same_as_released() {
  local changed
  [ -z "${PEERCORE_CI_ALL:-}" ] && changed=$(changed_since_release "$@" 2>/dev/null) && [ -z "$changed" ]
}

# hash_sources PATHSPEC…: prints the hash and name of each of these files that Git does not ignore.
hash_sources() {
  git ls-files -z --cached --others --exclude-standard -- "$@" \
    | sort -zu | while IFS= read -r -d '' file; do [ ! -e "$file" ] || printf '%s\0' "$file"; done | xargs -0 sha256sum
}

# Git lists nothing in another user's clone, or in a folder that an outer repository ignores.
git_lists_sources() { hash_sources .ci | grep -F ' .ci/common.sh' >/dev/null; }

# Turns ninja's steps into one line: a counter on a terminal, and dots in a log.
progress() {
  local line
  while IFS= read -r line; do
    if [[ $line =~ ^\ *\[([0-9]+)/([0-9]+)\] ]]; then
      if [ -t 1 ]; then printf '\r%s of %s steps' "${BASH_REMATCH[@]:1}"; else printf .; fi
    elif [[ $line =~ ([Ee]rror|[Ww]arning): ]]; then
      printf '\n%s\n' "$line"
    fi
  done
  echo
}

# watched NAME COMMAND…: runs a long build. Shows its progress and problems, and the end of its output when it fails.
watched() {
  local log=build/log/$1.log
  shift
  mkdir -p build/log
  "$@" 2>&1 | tee "$log" | progress && return
  tail -n 100 "$log"
  echo "failed; the whole output: $log"
  return 1
}

# A cache that cannot be written only costs time later.
not_kept() { echo "warning: $1 cannot be written, so this result is not kept" >&2; }

site_packages() { "$1" -c 'import sysconfig; print(sysconfig.get_path("purelib"))'; }

configure() { cmake -G Ninja --log-level=WARNING -S . -B "$@"; }
