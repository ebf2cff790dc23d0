# Minimal Debian 13 systems in directories, which stand in for containers. They need root.
source "$(dirname "${BASH_SOURCE[0]}")/../../.ci/conda.sh"

if [ "$(id -u)" != 0 ]; then
  echo "This check creates a chroot, so it must run as root."
  exit 1
fi

# new_root DIRECTORY: a fresh system that uses this machine's package sources.
new_root() {
  local root=$1 base=build/platforms/trixie.tar mirror file
  rm -rf --one-file-system "$root"
  mkdir -p "$root"
  if [ -e "$base" ]; then
    tar -xf "$base" -C "$root"
  else
    .ci/install-debian debootstrap
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
    watched debootstrap unshare --mount debootstrap --variant=minbase --include=ca-certificates,netbase,tzdata \
      trixie "$root" $mirror
    rm "$root"/var/cache/apt/archives/*.deb
    tar -cf "$base.part" -C "$root" .
    mv "$base.part" "$base"
  fi

  for file in /etc/{hosts,resolv.conf,pip.conf,ssl/certs/ca-certificates.crt} /usr/local/share/ca-certificates; do
    if [ -e "$file" ]; then cp -rL --parents "$file" "$root"; fi
  done
  apt-config dump Acquire::http Acquire::https >"$root/etc/apt/apt.conf.d/50host"
}

# copy_micromamba DIRECTORY: installs this machine's micromamba there.
copy_micromamba() { install "$(command -v micromamba)" "$1/usr/local/bin"; }

# copy_sources DIRECTORY: a clone of this repository, with the uncommitted changes to its files.
copy_sources() {
  git clone -q --no-hardlinks . "$1"
  git diff --binary HEAD | git -C "$1" apply --allow-empty
}

# in_root DIRECTORY COMMAND: runs a shell command there. Its mounts and processes end with it.
in_root() {
  local package_settings
  mapfile -t package_settings < <(env | grep -iE '^(PIP_(EXTRA_)?INDEX_URL|PIP_TRUSTED_HOST|(https?|no)_proxy)=')
  unshare --mount --pid --kill-child sh -ec '
    mount --bind "$0" "$0"
    mount -t proc proc "$0/proc"
    mount --rbind /dev "$0/dev"
    mount -t sysfs -o ro sysfs "$0/sys"
    exec chroot "$0" "$@"' "$1" \
    env -i HOME=/root LANG=C.UTF-8 PATH=/usr/local/bin:/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive \
    "${package_settings[@]}" sh -ec "$2" </dev/null
}
