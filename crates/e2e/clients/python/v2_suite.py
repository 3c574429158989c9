"""Runs the integration tests of python-etcd, on free ports and with waits in place of their sleeps.

Arguments: the server, four client ports in ascending order (the last stays unused), three peer ports.
"""

import json
import subprocess
import sys
import tempfile
import time
import types
import unittest
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import etcd

SERVER, CLIENT_PORTS, PEER_PORTS = sys.argv[1], sys.argv[2:6], sys.argv[6:9]


def wait_for(slot: int, path: str, condition: Callable[[Any], object] = bool) -> None:
    for _ in range(2400):
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{CLIENT_PORTS[slot]}/v2/{path}") as response:
                if condition(json.load(response)):
                    return
        except OSError:
            pass
        time.sleep(0.05)
    raise TimeoutError(path)


class Members:
    """Replaces the suite's EtcdProcessHelper."""

    def __init__(self, directory: str, **_options: object) -> None:
        self.directory = directory
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def run(self, number: int) -> None:
        peers = [f"http://127.0.0.1:{port}" for port in PEER_PORTS[:number]]
        cluster = ",".join(f"m{slot}={peer}" for slot, peer in enumerate(peers))
        for slot, peer in enumerate(peers):
            client = f"http://127.0.0.1:{CLIENT_PORTS[slot]}"
            flags = [f"--name=m{slot}", f"--initial-cluster={cluster}", "--enable-v2", "--log-level=error"]
            flags += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
            flags += [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
            self.processes[slot] = subprocess.Popen([SERVER, *flags], cwd=tempfile.mkdtemp(dir=self.directory))
        for slot in self.processes:
            wait_for(slot, "members", lambda reply: all(member["clientURLs"] for member in reply["members"]))

    def kill_one(self, slot: int) -> None:
        if len(self.processes) == len(PEER_PORTS):
            # The tests go on to read from the survivors without a quorum.
            for other in self.processes:
                wait_for(other, "keys?quorum=true")
        process = self.processes.pop(slot)
        process.kill()
        process.wait()

    def stop(self) -> None:
        for slot in list(self.processes):
            self.kill_one(slot)


def main() -> None:
    source = (Path(etcd.__file__).parent / "tests/integration/test_simple.py").read_text()
    wait_for_watcher = "wait_for(0, 'stats/store', lambda stats: stats['watchers'])"
    replacements = {
        "from . import helpers": "",
        "from nose.tools import nottest": "multiprocessing.set_start_method('fork')",
        "helpers.EtcdProcessHelper": "Members",
        "cls._get_exe()": "None",
        "assertEquals": "assertEqual",
        "queue.get(timeout=2)": "queue.get()",
        "time.sleep(1)": wait_for_watcher,
        " " * 12 + "time.sleep(0.5)": " " * 12 + wait_for_watcher,
    }
    # In two steps, because a real port may contain the digits of a fixed one.
    replacements |= {str(6001 + slot): f"PORT_{slot}" for slot in range(len(CLIENT_PORTS))}
    replacements |= {f"PORT_{slot}": port for slot, port in enumerate(CLIENT_PORTS)}
    for old, new in replacements.items():
        source = source.replace(old, new)
    suite = sys.modules["suite"] = types.ModuleType("suite")
    vars(suite).update(Members=Members, wait_for=wait_for)
    exec(source, vars(suite))
    unittest.main(suite, argv=["suite"])


if __name__ == "__main__":
    main()
