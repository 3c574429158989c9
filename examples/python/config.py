"""Shared configuration: prints the settings under config/ at the start and after each change."""

import asyncio

from cluster import follow


def show(settings: dict[str, str]) -> None:
    pairs = " ".join(f"{name}={value}" for name, value in settings.items())
    print(f"config: [{pairs}]")


asyncio.run(follow(b"config/", show))
