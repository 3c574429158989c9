# shellcheck shell=bash
# The machines that the manual is tested on. This shell is the operator's. Host mN has the address 10.0.0.N, its own
# /etc, /var and /run, and the files of the package; it is created when it is first named.
#
# /opt has the programs: Kvorum's in kvorum, other releases in etcd and previous, and stand-ins and tools in test.

ip link set lo up
ip link add lan up type bridge
ip address add 10.0.0.100/24 dev lan
mkdir hosts
mount -t tmpfs -o mode=1777 tmpfs /mnt
export HOSTS=$PWD/hosts HOME=$PWD PATH=/opt/test:/opt/kvorum:/usr/sbin:/usr/bin:/sbin:/bin

# Usage: start_cluster NAME...
# A short form of first-cluster.md, for pages that need only some cluster.
start_cluster() {
  local name
  # shellcheck disable=SC2046
  etcdutl init $(for name; do echo "$name=10.0.0.${name#m}"; done) >/dev/null || return
  for name; do install_member "$name" || return; done
  # shellcheck source=/dev/null
  . kvorum-tls/clients/root/etcdctl.env && settle
}

# Usage: install_member NAME
install_member() {
  ssh "$1" mkdir -p /etc/kvorum && scp kvorum-tls/members/"$1"/* "$1":/etc/kvorum/ &&
    ssh "$1" 'chown -R kvorum: /etc/kvorum && cp /etc/kvorum/kvorum.env /etc/default/kvorum && systemctl restart --no-block kvorum'
}

# Usage: start_plaintext_cluster UNIT
# Three members with the settings from install.md.
start_plaintext_cluster() {
  local n
  for n in 1 2 3; do
    sed -n '/^```ini/,/^```$/p' "$REPOSITORY/docs/manual/install.md" |
      sed -e '/^ETCD_INITIAL_CLUSTER=/b' -e "s/=m1/=m$n/; s/10\.0\.0\.1/10.0.0.$n/" | grep ^ETCD |
      ssh "m$n" "cat >/etc/default/$1 && systemctl start --no-block $1" || return
  done
  export ETCDCTL_ENDPOINTS=10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379
  settle
}

# Usage: configure NAME VARIABLE=VALUE...
# Restarts a member with further settings.
configure() {
  printf '%s\n' "${@:2}" | ssh "$1" 'cat >>/etc/default/kvorum && systemctl restart kvorum' && settle
}

# Usage: install_release kvorum|previous NAME...
# Stands for installing a package.
install_release() {
  local name
  for name in "${@:2}"; do ssh "$name" ln -sf "/opt/$1/etcd" /usr/local/bin/etcd || return; done
}

# Usage: lose_disk NAME...
lose_disk() {
  local name
  for name; do ssh "$name" 'systemctl kill kvorum && rm -r /var/lib/kvorum/default' || return; done
}

settle() {
  etcdctl status --wait --timeout 2m >status.txt 2>&1 || { cat status.txt && false; }
}

# Usage: eventually COMMAND...
# Repeats a command until it succeeds, where a person would be slow enough. After two minutes, fails with its output.
eventually() {
  local output end=$((SECONDS + 120))
  until output=$("$@" 2>&1); do
    ((SECONDS < end)) || { echo "$output" && return 1; }
    sleep 0.2
  done
}

# Usage: has_logged NAME TEXT
has_logged() {
  grep -qF "$2" "$HOSTS/$1"/log/*.log
}
