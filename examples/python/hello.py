"""The smallest client: writes a key and reads it back."""

import asyncio

import aetcd
from cluster import ENDPOINTS, host_and_port


async def greet(host: str, port: int) -> None:
    async with aetcd.Client(host, port) as client:
        await client.put(b"greeting", b"hello")
        pair = await client.get(b"greeting")
        print(pair.value.decode())


asyncio.run(greet(*host_and_port(ENDPOINTS[0])))
