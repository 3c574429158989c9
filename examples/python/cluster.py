"""Code that the examples share: failing over, holding a key under a lease and following a prefix."""

import asyncio
import itertools
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable

import aetcd

ENDPOINTS = os.environ.get("ETCD_ENDPOINTS", "127.0.0.1:2379").split(",")
LEASE_TTL_SECONDS = int(os.environ.get("LEASE_TTL", "5"))
RELOAD_SECONDS = 10


def host_and_port(endpoint: str) -> tuple[str, int]:
    host, port = endpoint.removeprefix("http://").rsplit(":", 1)
    return host, int(port)


async def retry[T](run: Callable[[aetcd.Client], Awaitable[T]]) -> T:
    """Repeats `run` until it succeeds, each time on the next endpoint, because an aetcd client knows only one."""
    endpoints = itertools.cycle(ENDPOINTS)
    while True:
        try:
            async with aetcd.Client(*host_and_port(next(endpoints)), timeout=5) as client:
                return await run(client)
        except aetcd.ClientError as error:
            print(f"{error}; retrying", file=sys.stderr)
        await asyncio.sleep(0.5)


async def hold_key(client: aetcd.Client, key: str, value: str) -> AsyncIterator[int]:
    """Writes a key under a new lease, and yields the number of each renewal. Raises when the lease is lost."""
    lease = await client.lease(LEASE_TTL_SECONDS)
    await client.put(key.encode(), value.encode(), lease=lease)
    for renewal in itertools.count():
        response = await lease.refresh()
        if response is None or response.TTL <= 0:
            raise aetcd.ClientError("lost the lease: it expired or was revoked")
        yield renewal
        await asyncio.sleep(response.TTL / 3)


async def follow(prefix: bytes, on_change: Callable[[dict[str, str]], None]) -> None:
    """Calls `on_change` with all keys under `prefix` (without the prefix), now and after each change."""

    async def reload_on_change(client: aetcd.Client) -> None:
        previous = None
        while True:
            # aetcd delivers events one by one, so applying them could expose half of a transaction.
            response = await client.get_prefix(prefix)
            entries = {text(kv.key.removeprefix(prefix)): text(kv.value) for kv in response}
            if entries != previous:
                on_change(entries)
                previous = entries
            await wait_for_change(client, prefix, response.header.revision)

    await retry(reload_on_change)


async def wait_for_change(client: aetcd.Client, prefix: bytes, revision: int) -> None:
    """Waits until a key under `prefix` may have changed after `revision`. The caller must read the keys again."""
    watch = await client.watch_prefix(prefix, start_revision=revision + 1)
    try:
        await asyncio.wait_for(anext(aiter(watch), None), RELOAD_SECONDS)
    except TimeoutError:
        pass  # If the member is silent because it is cut off, the next read fails.
    await watch.cancel()


def text(data: bytes) -> str:
    return data.decode(errors="replace")
