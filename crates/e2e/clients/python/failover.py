"""Holds a lock and a watch over TLS as a user; see tests/client_tls/libraries.rs.

The library knows one endpoint and one token, so the application reconnects after an error.
"""

import itertools
import sys
import time
from urllib.parse import urlsplit

import etcd3
import grpc


def connect(endpoint: str) -> etcd3.Etcd3Client:
    url = urlsplit(endpoint)
    return etcd3.client(
        host=url.hostname,
        port=url.port,
        ca_cert="ca.pem",
        cert_cert="client.pem",
        cert_key="client.key",
        user="app",
        password="secret",
        timeout=30,
    )


def main(endpoints: list[str]) -> None:
    lock = connect(endpoints[0]).lock("python", ttl=600)
    lock.acquire()
    print("ready")
    revision = 1
    for endpoint in itertools.cycle(endpoints):
        try:
            client = lock.etcd_client = lock.lease.etcd_client = connect(endpoint)
            events, _ = client.watch("/events", start_revision=revision)
            for event in events:
                held = str(lock.is_acquired()).lower()
                print(f"{event.value.decode()}: ttl {lock.refresh()[0].TTL}, lock held {held}")
                revision = event.mod_revision + 1
        except (grpc.RpcError, etcd3.Etcd3Exception) as error:
            print(repr(error), file=sys.stderr)
            time.sleep(0.1)


main(sys.argv[1:])
