#!/bin/bash
# Measures puts sent to a member directly and through the gRPC proxy. CPU time is that of both processes.
# Usage: measure.sh [BINARY_DIRECTORY [SECONDS]]
set -euo pipefail
bin=${1:-target/release}
data=$(mktemp -d)
trap 'kill $(jobs -p); wait; rm -rf "$data"' EXIT
free_address() { python3 -c 'import socket; print("%s:%d" % socket.create_server(("127.0.0.1", 0)).getsockname())'; }
member=$(free_address) proxy=$(free_address)
"$bin/etcd" --data-dir "$data" --log-level error --listen-peer-urls http://127.0.0.1:0 \
    --listen-client-urls "http://$member" --advertise-client-urls "http://$member" &
pids=$!
"$bin/etcd" grpc-proxy start --listen-addr "$proxy" --endpoints "$member" &
pids+=,$!
for target in member proxy; do
    echo "== $target"
    "$bin/etcdctl" --endpoints "${!target}" --command-timeout 20s get ready
    "$bin/bench" put --endpoints "${!target}" --server-pids "$pids" --connections 100 --seconds "${2:-10}"
done
