# shellcheck shell=bash
# A practice cluster for the manual. In an empty directory, run `source lab.sh SIZE` in bash.
# Member N is named mN, listens on 127.0.0.N, keeps its data in mN.etcd and logs to mN.log.
# If `etcdutl init` has written kvorum-tls into the directory, the members use its settings and certificates.

if [ -d kvorum-tls ]; then scheme=https; else scheme=http; fi
cluster=$(for n in $(seq "${1:-3}"); do echo "m$n=$scheme://127.0.0.$n:2380"; done | paste -sd,)
pids=()

# exec_member N [FLAG...]: replaces the shell with a member. SERVER selects another binary.
exec_member() {
  if [ "$scheme" = https ]; then
    set -a
    # shellcheck source=/dev/null
    . "kvorum-tls/members/m$1/kvorum.env" || exit
    exec "${SERVER:-etcd}" "${@:2}"
  fi
  local client=http://127.0.0.$1:2379 peer=http://127.0.0.$1:2380
  exec "${SERVER:-etcd}" --name "m$1" --data-dir "m$1.etcd" --initial-cluster "$cluster" \
    --listen-client-urls "$client" --advertise-client-urls "$client" \
    --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" "${@:2}"
}

# run N [FLAG...]: runs etcd in the foreground with a member's settings.
run() (exec_member "$@")

# start N [FLAG...]: starts a member in the background.
start() {
  exec_member "$@" >>"m$1.log" 2>&1 &
  pids[$1]=$!
}

# configure VARIABLE=VALUE: changes a setting of all members, from their next start on.
configure() {
  if [ "$scheme" = https ]; then
    sed -i -e "\$a $1" -e "/^${1%%=*}=/d" kvorum-tls/members/*/kvorum.env
  else
    export "${1?}"
  fi
}

# stop N...: sends SIGTERM to each member and waits until it has exited.
stop() {
  local n
  for n; do
    kill "${pids[n]}"
    wait "${pids[n]}" || true
  done 2>/dev/null
}

# ready N...: waits until each member serves clients and has a quorum.
ready() {
  local n
  for n; do
    ETCDCTL_ENDPOINTS=127.0.0.$n:2379 retry etcdctl endpoint health >/dev/null || return
  done
}

# fetch N PATH: prints an HTTP page of a member, using etcdctl's certificate if there is one.
fetch() {
  curl -fsS ${ETCDCTL_CERT:+--cacert "$ETCDCTL_CACERT" --cert "$ETCDCTL_CERT" --key "$ETCDCTL_KEY"} \
    "$scheme://127.0.0.$1:2379$2"
}

# retry COMMAND...: repeats a command until it succeeds, at most 300 times, and prints its last output.
retry() {
  local output
  for _ in {1..300}; do
    if output=$("$@" 2>&1); then
      [ -z "$output" ] || printf '%s\n' "$output"
      return 0
    fi
    sleep 0.2
  done
  printf '%s\n' "$output" >&2
  return 1
}
