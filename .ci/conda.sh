# Installs tools and libraries from conda-forge, for the scripts that build for other platforms or test on them.
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

if [ "$(uname -m)" != x86_64 ]; then
  echo "This target needs an x86-64 machine, not $(uname -m)."
  exit 1
fi
if ! command -v micromamba >/dev/null; then
  echo "Install micromamba. This target takes its tools from conda-forge."
  exit 1
fi

GCC_VERSION=16
PYTHON_VERSION=$(<.python-version)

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
