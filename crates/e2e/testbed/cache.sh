# shellcheck shell=bash
# Builds what all testbeds share, once: a Debian tree and Kvorum's package. Each `cached_` function prints a path.

PACKAGES_KEPT=4

cached_debian_tree() {
  local directory
  directory=${repository:?}/target/package-tools/testbed-$(declare -f build_debian_tree | digest)
  build_once "$directory" build_debian_tree
  echo "$directory/root"
}

# Usage: cached_package BINARIES
# A change to the pages alone does not build it again.
cached_package() {
  local xtask=${KVORUM_XTASK:-$repository/target/debug/xtask} cache=$repository/target/tmp/testbed key
  key=$(cksum "$1"/{etcd,etcdctl,etcdutl} "$xtask" "$repository"/deploy/linux/* | cut -d ' ' -f 1,2 | digest)
  build_once "$cache/$key" "$xtask" dist --test-deb --binaries "$1" --output
  touch "$cache/$key"
  ls -dt "$cache"/*/ | tail -n +$((PACKAGES_KEPT + 1)) | xargs -d '\n' rm -rf
  echo "$cache/$key"/*.deb
}

# The package tests use rpm, and Debian's etcd, whose packages are left in /usr/src.
build_debian_tree() {
  local apt=(apt-get --yes --no-install-recommends -o DPkg::Lock::Timeout=600)
  command -v mmdebstrap || { "${apt[@]}" update; "${apt[@]}" install mmdebstrap; } || return
  # The mount namespace ensures that an interrupted run leaves no mounts behind.
  unshare --mount mmdebstrap --variant=apt --dpkgopt=force-unsafe-io \
    --include systemd,systemd-sysv,dbus,openssh-server,sudo,iproute2,procps,curl,openssl,jq,rpm,adduser \
    --customize-hook 'cd "$1/usr/src" && APT_CONFIG="$MMDEBSTRAP_APT_CONFIG" apt-get download etcd-server etcd-client' \
    bookworm "$1/root" || return
  # These only cost time, or concern the real machine's devices and kernel.
  chroot "$1/root" systemctl mask timers.target getty.target e2scrub_reap.service systemd-journald-audit.socket \
    systemd-{binfmt,sysctl,pstore}.service modprobe@.service dev-hugepages.mount sys-kernel-{config,debug,tracing}.mount
}

# Usage: build_once DIRECTORY COMMAND...
# The command gets an empty directory to fill. Concurrent callers wait for it.
build_once() (
  mkdir -p "${1%/*}"
  exec 8>"${1%/*}/testbed.lock"
  flock 8
  [ ! -e "$1" ] || exit 0
  rm -rf "$1.new"
  mkdir "$1.new"
  output=$("${@:2}" "$1.new" 2>&1 </dev/null 8>&-) || fail "cannot build $1: $output"
  mv "$1.new" "$1"
)

digest() {
  sha256sum | cut -c -12
}
