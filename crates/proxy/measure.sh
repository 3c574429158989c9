#!/bin/bash
# Measures puts sent to a member directly and through the gRPC proxy, and prints each process's CPU time per put.
# Usage: measure.sh [BINARY_DIRECTORY [SECONDS]]
set -euo pipefail
bin=${1:-target/release}
seconds=${2:-10}
data=$(mktemp -d)
trap 'kill $(jobs -p); wait; rm -rf "$data"' EXIT

free_address() { python3 -c 'import socket; print("%s:%d" % socket.create_server(("127.0.0.1", 0)).getsockname())'; }
cpu_ticks() { awk '{ print $14 + $15 }' "/proc/$1/stat"; }
revision() { "$bin/etcdctl" --endpoints "$member" --dial-timeout 20s --command-timeout 20s get ready -w fields | awk '/^"Revision"/ { print $3 }'; }
sample() { echo "$(revision) $(cpu_ticks "$member_pid") $(cpu_ticks "$proxy_pid")"; }
put_load() { "$bin/bench" put --endpoints "$1" --connections 100 --in-flight 10 --warm-up 0 --seconds "$2"; }

member=$(free_address)
"$bin/etcd" --data-dir "$data" --log-level error --listen-peer-urls http://127.0.0.1:0 --quota-backend-bytes $((8 << 30)) \
    --listen-client-urls "http://$member" --advertise-client-urls "http://$member" &
member_pid=$!
revision >/dev/null
proxy=$(free_address)
"$bin/etcd" grpc-proxy start --listen-addr "$proxy" --endpoints "$member" &
proxy_pid=$!
"$bin/etcdctl" --endpoints "$proxy" --dial-timeout 20s --command-timeout 20s get ready
put_load "$proxy" 1 >/dev/null

# Each put adds one revision.
for target in member proxy; do
    before=$(sample)
    put_load "${!target}" "$seconds" >&2
    echo "$target $before $(sample)"
done | awk -v hz="$(getconf CLK_TCK)" '{
    puts = $5 - $2; member = ($6 - $3) * 1e6 / hz / puts; proxy = ($7 - $4) * 1e6 / hz / puts
    if (NR == 1) direct = member
    printf "to the %-6s %9d puts, CPU per put: member %.2f us, proxy %.2f us, together %.2f x direct\n", $1, puts, member, proxy, (member + proxy) / direct
}'
