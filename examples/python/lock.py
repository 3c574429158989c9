"""A fair lock with a fencing token: waits for its turn, then writes each line of its input to a shared resource.

aetcd's own `client.lock` takes a single key, so it does not exclude `etcdctl lock` or Go's `concurrency.Mutex`. This
program follows their protocol: each contender puts a key with its lease under `NAME/`, and the oldest key holds the
lock.

A holder can lose its lease without noticing, for example while it is paused. So the resource remembers the greatest
token that it has seen and rejects smaller ones. Here the resource is a key; it could be any database.
"""

import asyncio
import sys
from functools import partial

import aetcd
from cluster import LEASE_TTL_SECONDS, retry, wait_for_change

PREFIX = b"lock/"


async def join_queue(client: aetcd.Client) -> int:
    """Returns the ID of the lease that keeps the place in the queue."""
    lease = await client.lease(LEASE_TTL_SECONDS)
    await client.put(b"%s%x" % (PREFIX, lease.id), b"", lease=lease)
    return int(lease.id)


async def renew(lease_id: int, client: aetcd.Client) -> None:
    """Renews the lease until it is gone."""
    while (response := await client.refresh_lease(lease_id)) is None or response.TTL > 0:
        await asyncio.sleep(LEASE_TTL_SECONDS / 3)


async def wait_for_turn(lease_id: int, client: aetcd.Client) -> int | None:
    """Returns a number that is greater for each later holder, or None if the lease was lost meanwhile."""
    while True:
        queue = await client.get_prefix(PREFIX, sort_order="ascend", sort_target="create")
        if all(key.lease != lease_id for key in queue):
            return None
        if queue[0].lease == lease_id:
            return int(queue[0].create_revision)
        await wait_for_change(client, PREFIX, queue.header.revision)


async def write_resource(token: int, value: str, client: aetcd.Client) -> bool:
    """Returns whether the resource has accepted the token. The write is safe to repeat."""
    # Values are compared as bytes, so the numbers need a fixed width.
    padded = b"%020d" % token
    put = client.transactions.put
    is_stale, _ = await client.transaction(
        compare=[client.transactions.value(b"resource/token") > padded],
        success=[],
        failure=[put(b"resource/token", padded), put(b"resource/value", value.encode())],
    )
    return not is_stale


async def main() -> None:
    token = None
    while token is None:
        lease_id = await retry(join_queue)
        renewal = asyncio.create_task(retry(partial(renew, lease_id)))
        print("waiting")
        token = await retry(partial(wait_for_turn, lease_id))
    print("locked with token", token)

    # Another thread waits for the input, so that this one can renew the lease.
    while line := await asyncio.to_thread(sys.stdin.readline):
        value = line.removesuffix("\n")
        if not await retry(partial(write_resource, token, value)):
            sys.exit(f"write rejected: fencing token {token} is stale")
        print("wrote", value)
    renewal.cancel()
    await retry(lambda client: client.delete(b"%s%x" % (PREFIX, lease_id)))


asyncio.run(main())
