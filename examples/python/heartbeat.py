"""Liveness: each node renews a lease, and a monitor reports the nodes that come and go."""

import asyncio
import sys

import aetcd
from cluster import follow, hold_key, retry


async def beat(client: aetcd.Client, name: str) -> None:
    # Do the node's work in this loop: if the work hangs, the heartbeats stop.
    async for _ in hold_key(client, f"alive/{name}", ""):
        print("beat")


async def monitor() -> None:
    previous: set[str] = set()

    def report(nodes: dict[str, str]) -> None:
        nonlocal previous
        for name in sorted(previous ^ set(nodes)):
            print(name, "is up" if name in nodes else "is down")
        previous = set(nodes)

    await follow(b"alive/", report)


match sys.argv[1:]:
    case ["beat", node]:
        asyncio.run(retry(lambda client: beat(client, node)))
    case ["monitor"]:
        asyncio.run(monitor())
    case _:
        sys.exit("usage: heartbeat.py beat NAME | monitor")
