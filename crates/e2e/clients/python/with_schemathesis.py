"""Sends requests that schemathesis generates from our OpenAPI files, valid and invalid ones.

Every response must match its schema, and a 5xx must be one that official etcd gives too.

Usage: with_schemathesis.py OUR_PORT OFFICIAL_PORT [SEED [EXAMPLES]]
"""

import json
import sys
from collections import Counter
from typing import Any

import requests
import schemathesis
from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis import strategies as st

OURS, OFFICIAL = (f"http://127.0.0.1:{port}" for port in sys.argv[1:3])
SEED = int(sys.argv[3]) if len(sys.argv) > 3 else 1
EXAMPLES = int(sys.argv[4]) if len(sys.argv) > 4 else 35

# These may wait forever, so they get a deadline and may answer 504.
WAITING = {"/v3/watch", "/v3/lock/lock", "/v3/election/campaign", "/v3/election/observe"}

SESSION = requests.Session()


def defuse(path: str, body: Any) -> Any:
    """Keeps a request from making the server dial a random host, or refuse all later requests."""
    if not isinstance(body, dict):
        return body
    if isinstance(body.get("peerURLs"), list):
        return {**body, "peerURLs": [*body["peerURLs"], "no URL"]}
    if path == "/v3/maintenance/alarm" and body.get("action") in ("ACTIVATE", 1):
        return {**body, "action": "DEACTIVATE"}
    return body


def post(url: str, body: bytes, headers: dict[str, str]) -> schemathesis.Response:
    """Returns the response, with only the first line of a stream."""
    with SESSION.post(url, data=body, headers=headers, stream=True, timeout=120) as response:
        return schemathesis.Response(
            status_code=response.status_code,
            headers={name: [value] for name, value in response.headers.items()},
            content=next(response.iter_lines(chunk_size=1 << 16), b"{}"),
            request=response.request,
            elapsed=0,
            verify=False,
        )


def check(operation: schemathesis.APIOperation, body: Any) -> int:
    path = operation.path
    data = body if isinstance(body, bytes) else json.dumps(defuse(path, body), default=str).encode()
    response = post(OURS + path, data, {"Grpc-Timeout": "50m"} if path in WAITING else {})
    status: int = response.status_code
    assert response.headers["content-type"] == ["application/json"]
    operation.validate_response(response)
    is_late = status == 504 and path in WAITING
    # RangeStream does not support every option, and etcd has no path for it.
    is_unsupported = status == 501 and path == "/v3/kv/rangestream"
    if status >= 500 and not is_late and not is_unsupported:
        official = post(OFFICIAL + path, data, {})
        assert official.status_code == status, (path, data, response.content, official.content)
    return status


def exercise(operation: schemathesis.APIOperation) -> Counter[int]:
    statuses: Counter[int] = Counter()

    def run(case: schemathesis.Case) -> None:
        statuses[check(operation, case.body)] += 1

    options = settings(
        max_examples=EXAMPLES,
        deadline=None,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    for mode in schemathesis.GenerationMode:
        cases = operation.as_strategy(generation_mode=mode)
        seed(SEED)(options(given(cases)(run)))()
    return statuses


def main() -> None:
    # Random text is rarely a number, so without these few requests would reach a service.
    for name, least, most in (("int64", -(2**63), 2**63 - 1), ("uint64", 0, 2**64 - 1)):
        schemathesis.openapi.format(name, (st.integers(0, 3) | st.integers(least, most)).map(str))
    # Locks and elections come first, while neither server has leases.
    for name in ("v3election", "v3lock", "rpc"):
        schema = schemathesis.openapi.from_url(f"{OURS}/v3/openapi/{name}.swagger.json")
        schema.validate()
        schema.config.generation.update(with_security_parameters=False)
        for result in schema.get_all_operations():
            operation = result.ok()
            print(operation.path, dict(exercise(operation)), flush=True)


if __name__ == "__main__":
    main()
