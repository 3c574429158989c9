# shellcheck shell=bash
# A practice cluster for the manual. In an empty directory, run `source lab.sh SIZE` in bash.
# Member N is named mN, listens on 127.0.0.N, keeps its data in mN.etcd and logs to mN.log.

cluster=$(for n in $(seq "${1:-3}"); do echo "m$n=http://127.0.0.$n:2380"; done | paste -sd,)
pids=()

# start N [FLAG...]: starts a member in the background. SERVER selects another binary.
start() {
  local client=http://127.0.0.$1:2379 peer=http://127.0.0.$1:2380
  "${SERVER:-etcd}" --name "m$1" --data-dir "m$1.etcd" --initial-cluster "$cluster" \
    --listen-client-urls "$client" --advertise-client-urls "$client" \
    --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" "${@:2}" >>"m$1.log" 2>&1 &
  pids[$1]=$!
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
    retry etcdctl --endpoints "127.0.0.$n:2379" endpoint health >/dev/null || return
  done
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
