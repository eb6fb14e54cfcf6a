"""A user's tests, which packaging/check-release runs with the installed wheel. The first must fail."""

import contextlib
import json
import urllib.request
from typing import Any

import pytest

from pytest_detcd import Cluster

KEY = {"key": "aw=="}


def call_with_retries(cluster: Cluster, method: str, request: object) -> Any:
    url = f"{cluster.endpoints[0]}/v3/kv/{method}"
    while True:
        with contextlib.suppress(OSError), urllib.request.urlopen(url, json.dumps(request).encode()) as response:
            return json.load(response)


def count_writes(cluster: Cluster) -> int:
    cluster.heal()
    return int(call_with_retries(cluster, "range", KEY)["kvs"][0]["version"])


@pytest.mark.detcd("--each-call")
def test_a_blind_retry_writes_once(detcd: Cluster) -> None:
    call_with_retries(detcd, "put", KEY)
    assert count_writes(detcd) == 1


@pytest.mark.detcd("--each-call")
def test_a_guarded_retry_writes_once(detcd: Cluster) -> None:
    is_absent = {**KEY, "target": "VERSION", "version": 0}
    call_with_retries(detcd, "txn", {"compare": [is_absent], "success": [{"request_put": KEY}]})
    assert count_writes(detcd) == 1
