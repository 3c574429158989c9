"""Uses keys, watches, leases and locks through etcd3gw, and prints the results."""

import itertools
import sys

from etcd3gw.client import Etcd3Client


def keys(client: Etcd3Client) -> None:
    client.put("gw/ä".encode(), "one")
    client.put("gw/ä".encode(), "two")
    client.put("gw/b", "three")
    for value, meta in client.get_prefix("gw/", sort_order="descend", sort_target="key"):
        print(meta["key"].decode(), "=", value.decode(), "version", meta["version"])
    print("create", client.create("gw/b", "x"), client.create("gw/c", "x"))
    print("replace", client.replace("gw/b", "two", "x"), client.replace("gw/b", "three", "x"))
    print("delete", client.delete("gw/b"), client.delete("gw/b"))


def watch(client: Etcd3Client) -> None:
    events, cancel = client.watch_prefix("gw/w")
    client.put("gw/w1", "x")
    client.put("gw/w2", "x" * 200_000)
    client.delete("gw/w1")
    for event in itertools.islice(events, 3):
        pair = event["kv"]
        print(event.get("type", "PUT"), pair["key"].decode(), len(pair.get("value", b"")))
    cancel()


def leases(client: Etcd3Client) -> None:
    lease = client.lease(ttl=600)
    client.put("gw/leased", "x", lease=lease)
    print("lease", lease.refresh(), lease.keys())
    lease.revoke()
    print("revoked", client.get("gw/leased"), lease.refresh())
    first, second = client.lock("job", ttl=600), client.lock("job", ttl=600)
    print("lock", first.acquire(), second.acquire(), first.release(), second.acquire())


def main() -> None:
    client = Etcd3Client(host="127.0.0.1", port=int(sys.argv[1]))
    print("version", client.status()["version"], "members", len(client.members()))
    keys(client)
    watch(client)
    leases(client)


if __name__ == "__main__":
    main()
