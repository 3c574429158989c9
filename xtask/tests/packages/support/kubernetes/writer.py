"""Writes through a Service until it is killed, with two gRPC clients that each put two keys a second.

One client keeps its connection, and the other connects for each write. A write is repeated after an error, but a call
that hangs is waited for. Appends each key to ./acknowledged, and each write that outlasts an election to ./late.
"""

import argparse
import itertools
import os
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

import grpc

# By default, a follower waits for up to twice the election timeout of a second.
ELECTION_SECONDS = 2.0
CALL_TIMEOUT_SECONDS = 10.0
PAUSE_SECONDS = 0.5
RETRY_PAUSE_SECONDS = 0.1
# Slower writes are logged.
NOTABLE_SECONDS = 0.5
CLOCK_STEP_SECONDS = 0.1


class MachineTime(threading.Thread):
    """A clock that stands still while the machine or its disk is stalled."""

    seconds = 0.0

    def run(self) -> None:
        with open("clock", "wb") as file:
            while True:
                start = time.monotonic()
                time.sleep(CLOCK_STEP_SECONDS)
                os.pwrite(file.fileno(), b".", 0)
                os.fdatasync(file.fileno())
                self.seconds += min(time.monotonic() - start, 1.5 * CLOCK_STEP_SECONDS)


def open_channel(flags: argparse.Namespace) -> grpc.Channel:
    options = [
        ("grpc.default_authority", flags.name),
        # Channels would share their connections otherwise.
        ("grpc.use_local_subchannel_pool", 1),
        # The time of a write should be the cluster's, not the client's own backoff.
        ("grpc.initial_reconnect_backoff_ms", 100),
        ("grpc.max_reconnect_backoff_ms", 100),
    ]
    if not flags.cacert:
        return grpc.insecure_channel(flags.address, options)
    files = (Path(path).read_bytes() for path in (flags.cacert, flags.key, flags.cert))
    return grpc.secure_channel(flags.address, grpc.ssl_channel_credentials(*files), options)


def put(channel: grpc.Channel, key: str) -> None:
    request = b"\x0a%c%b\x12\x05value" % (len(key), key.encode())
    channel.unary_unary("/etcdserverpb.KV/Put")(request, timeout=CALL_TIMEOUT_SECONDS)


def append(path: str, line: str) -> None:
    with open(path, "a") as file:
        file.write(line + "\n")


def write_forever(client: str, connect: Callable[[], AbstractContextManager[grpc.Channel]], clock: MachineTime) -> None:
    for number in itertools.count():
        key, start = f"load/{client}/{os.getpid()}-{number}", clock.seconds
        errors: set[str] = set()
        while True:
            try:
                with connect() as channel:
                    put(channel, key)
                break
            except grpc.RpcError as error:
                errors.add(error.details())
                time.sleep(RETRY_PAUSE_SECONDS)
        seconds = clock.seconds - start
        report = f"{time.strftime('%T')} {key} took {seconds:.1f} s; errors: {sorted(errors)}"
        if errors or seconds > NOTABLE_SECONDS:
            print(report, flush=True)
        if seconds > ELECTION_SECONDS:
            append("late", report)
        append("acknowledged", key)
        time.sleep(PAUSE_SECONDS)


def main() -> None:
    parser = argparse.ArgumentParser()
    for name in ("address", "--name", "--cacert", "--cert", "--key"):
        parser.add_argument(name)
    flags = parser.parse_args()
    clock = MachineTime()
    clock.start()
    lasting = open_channel(flags)
    threading.Thread(target=write_forever, args=("lasting", lambda: nullcontext(lasting), clock)).start()
    write_forever("fresh", lambda: open_channel(flags), clock)


if __name__ == "__main__":
    main()
