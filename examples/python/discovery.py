"""Service discovery: backends register under a lease, and a balancer calls the live ones in turn."""

import asyncio
import sys
from contextlib import closing

import aetcd
from cluster import follow, hold_key, retry


async def serve(name: str) -> None:
    """Answers each connection with the backend's name."""

    def answer(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(name.encode())
        writer.close()

    server = await asyncio.start_server(answer, "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()

    async def register(client: aetcd.Client) -> None:
        async for renewal in hold_key(client, f"services/{name}", f"{host}:{port}"):
            if renewal == 0:
                print("registered")

    await retry(register)


async def balance() -> None:
    addresses: list[str] = []

    def update(backends: dict[str, str]) -> None:
        nonlocal addresses
        addresses = list(backends.values())
        print(f"backends: [{' '.join(backends)}]")

    async def send_requests() -> None:
        while True:
            for address in addresses:
                try:
                    print("reply from", await asyncio.wait_for(call(address), 2))
                except OSError:
                    # A dead backend stays listed until its lease expires.
                    print("skipped", address)
            await asyncio.sleep(0.5)

    await asyncio.gather(follow(b"services/", update), send_requests())


async def call(address: str) -> str:
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, port)
    with closing(writer):
        return (await reader.read()).decode()


match sys.argv[1:]:
    case ["serve", backend]:
        asyncio.run(serve(backend))
    case ["balance"]:
        asyncio.run(balance())
    case _:
        sys.exit("usage: discovery.py serve NAME | balance")
