# shellcheck shell=bash
# The functions that routes can use on the operator's machine, besides the testbed's `hosts`.

# Usage: start_cluster NAME...
# A short form of first-cluster.md, for pages that need only some cluster.
start_cluster() {
  local name
  hosts power-on "$@" || return
  # shellcheck disable=SC2046
  etcdutl init $(for name; do echo "$name=10.0.0.${name#m}"; done) >/dev/null || return
  deploy || return
  # shellcheck source=/dev/null
  . kvorum-tls/clients/root/etcdctl.env && settle
}

# Usage: deploy [ARGUMENT...]
# Prints the output only after a failure.
deploy() {
  etcdutl deploy "$@" >deploy.txt 2>&1 || { cat deploy.txt && false; }
}

# Usage: refuses TEXT [ARGUMENT...]
# `deploy` must fail, and say TEXT.
refuses() {
  { ! deploy "${@:2}" >/dev/null && grep -qiF "$1" deploy.txt; } || { cat deploy.txt && false; }
}

# Usage: invocations NAME...
# Prints an ID for each member that changes when it restarts.
invocations() {
  local name
  for name; do ssh "$name" systemctl show --value --property InvocationID kvorum; done
}

# No setting for one use is on the hosts, and `doctor` asks to remove none.
nothing_is_left() {
  local name
  for name in m1 m2 m3; do
    ssh "$name" '! ls -d /var/lib/kvorum/once* /run/kvorum-deploy 2>/dev/null | grep . && ! grep -E "RESTORE|RECOVER|REPLACE" /etc/default/kvorum' || return
  done
  ! etcdctl doctor | grep -iE 'still has --kvorum|warn.*recovered'
}

# Usage: start_plaintext_cluster UNIT
# Three members with the settings from by-hand.md.
start_plaintext_cluster() {
  local n
  hosts power-on m1 m2 m3 || return
  for n in 1 2 3; do
    sed -n '/^```ini/,/^```$/p' "$REPOSITORY/docs/manual/by-hand.md" |
      sed -e '/^ETCD_INITIAL_CLUSTER=/b' -e "s/=m1/=m$n/; s/10\.0\.0\.1/10.0.0.$n/" | grep ^ETCD |
      ssh "m$n" "cat >/etc/default/$1 && systemctl -q enable --now --no-block $1" || return
  done
  export ETCDCTL_ENDPOINTS=10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379
  settle
}

# Usage: configure NAME VARIABLE=VALUE...
# Restarts a member with further settings.
configure() {
  local settings=("${@:2}")
  deploy "$1" "${settings[@]/#/--set=}" && settle
}

# Usage: lose_disk NAME...
# Kills a member and deletes its data. The service stays stopped. For a new host, there is `hosts replace`.
lose_disk() {
  local name
  for name; do
    ssh "$name" 'systemctl kill --signal KILL kvorum && systemctl stop kvorum && rm -r /var/lib/kvorum/default' || return
  done
}

# Usage: survives reboot|power-cycle [NAME...]
# Does that to all these hosts at once, by default m1 to m3. The cluster must come back with the same members and keys.
survives() {
  local before
  (($# > 1)) || set -- "$1" m1 m2 m3
  settle && before=$(members_and_keys) && hosts "$@" && settle && diff <(echo "$before") <(members_and_keys)
}

members_and_keys() {
  etcdctl member list && etcdctl get --prefix '' -w json | jq -c '.kvs[]? | select(.lease == null)'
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
  hosts journal --output cat "_HOSTNAME=$1" | grep -qF "$2"
}

# The test itself calls the functions below.

print_logs() {
  cat ./*.log
  hosts journal --output cat --identifier etcd
}

print_recent_logs() {
  tail -n 15 ./*.log
  hosts journal --lines 15 --unit kvorum --unit etcd
}

# The variables that any member has started with.
print_settings() {
  print_logs | grep -F 'recognized and used environment variable' | grep -o 'ETCD_[A-Z_]*' | sort -u
}
