# shellcheck shell=bash
# The cgroups and file systems of one machine, which is the operator's or a host.

fail() {
  echo "${0##*/}: $*" >&2
  exit 1
}

usage() {
  sed -n '2,/^[^#]/s/^# \?//p' "$0" >&2
  exit 2
}

# Usage: wait_until COMMAND...
wait_until() {
  local end=$((SECONDS + 150))
  until "$@"; do
    ((SECONDS < end)) || fail "timed out: $*"
    sleep 0.1
  done
}

# Prints the mount point of each hierarchy, this process's group in it, and its controllers. Version 2 names none.
cgroup_hierarchies() {
  local controllers group mount
  while IFS=: read -r _ controllers group; do
    mount=/sys/fs/cgroup/${controllers#name=}
    [[ $controllers || ! -d $mount/unified ]] || mount+=unified
    [ ! -e "$mount/cgroup.procs" ] || echo "${mount%/} $group $controllers"
  done </proc/self/cgroup
}

# Usage: child_cgroups NAME
child_cgroups() {
  cgroup_hierarchies | while read -r mount group _; do echo "$mount${group%/}/$1"; done
}

# Moves this shell into the groups on standard input, and creates those that are missing.
enter_cgroups() {
  local groups group file
  mapfile -t groups
  mkdir -p "${groups[@]}"
  for group in "${groups[@]}"; do
    # A new cpuset of version 1 is empty.
    if [ -e "$group/cpuset.cpu_exclusive" ]; then
      for file in cpuset.{cpus,mems}; do echo "$(<"$group/../$file")" >"$group/$file"; done
    fi
    echo $BASHPID >"$group/cgroup.procs"
  done
}

# Removes the groups on standard input, once their processes have died.
remove_cgroups() {
  local group
  while read -r group; do wait_until try_to_remove_cgroup "$group"; done
}

try_to_remove_cgroup() {
  [ ! -e "$1" ] || find "$1" -type d -delete 2>/dev/null
}

# Usage: mount_tmpfs TARGET [MODE]
mount_tmpfs() {
  mount --mkdir -t tmpfs -o "mode=${2:-755}" tmpfs "$1"
}

# Usage: mount_read_only SOURCE TARGET
mount_read_only() {
  [[ -d $1 || -e $2 ]] || install -D /dev/null "$2"
  mount --mkdir --bind -o ro "$1" "$2"
}

# Usage: create_disk TESTBED DIRECTORY HOST_NAME
# Mounts a fresh Debian at DIRECTORY/root. With xino, directories keep their inode numbers, as on a real disk.
create_disk() {
  mkdir -p "$2"/{root,work}
  cp -a "$1/common" "$2/changes"
  mount -t overlay -o "lowerdir=$1/debian,upperdir=$2/changes,workdir=$2/work,xino=on" overlay "$2/root"
  echo "$3" >"$2/root/etc/hostname"
  tr -d - </proc/sys/kernel/random/uuid >"$2/root/etc/machine-id"
}

# Usage: switch_root TESTBED ROOT
# For the first process of new namespaces. Afterwards, the real machine's settings are read-only and its disks hidden.
switch_root() {
  local mount controllers
  cd "$2" || exit
  mount --rbind "$1/opt" opt
  mount --bind "$1/mnt" mnt
  mount --mkdir --bind "$1/volumes" .volumes
  mount_tmpfs run

  mount -t proc proc proc
  mount_read_only proc/sys proc/sys
  [ ! -e proc/sysrq-trigger ] || mount_read_only /dev/null proc/sysrq-trigger
  cat /proc/sys/kernel/random/uuid >run/boot_id
  mount_read_only run/boot_id proc/sys/kernel/random/boot_id

  mount -t sysfs -o ro sysfs sys
  mount_tmpfs sys/fs/cgroup
  cgroup_hierarchies | while read -r mount _ controllers; do
    case $controllers in
    '') mount --mkdir -t cgroup2 cgroup2 ".$mount" ;;
    *) mount --mkdir -t cgroup -o "${controllers/#name=/none,name=}" cgroup ".$mount" ;;
    esac
  done

  mount_tmpfs dev
  cp -a /dev/{null,zero,full,random,urandom,tty,fd,stdin,stdout,stderr} dev
  mount --mkdir -t devpts -o newinstance,ptmxmode=666,mode=620,gid=5 devpts dev/pts
  ln -s pts/ptmx dev/ptmx
  touch dev/console

  pivot_root . media
  hash -r
  umount --lazy /media
  cd /
  hostname --file /etc/hostname
  ip link set lo up
}
