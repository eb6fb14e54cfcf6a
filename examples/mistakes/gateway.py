"""A minimal client of etcd's JSON gateway."""

import base64
import http.client
import json
import os
import random
import time
import urllib.request
from collections.abc import Iterator
from typing import Any

Message = dict[str, Any]

ENDPOINTS = os.environ["ETCD_ENDPOINTS"].split(",")
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def stream(path: str, request: Message) -> Iterator[Message]:
    """Yields the responses of a random member, until it fails or is silent for a second."""
    url = f"{random.choice(ENDPOINTS)}/v3/{path}"
    try:
        with OPENER.open(url, json.dumps(request).encode(), timeout=1) as lines:
            yield from map(json.loads, lines)
    except OSError, ValueError, http.client.HTTPException:
        time.sleep(0.05)


def call(path: str, request: Message) -> Message:
    """Retries an idempotent request until a member answers it."""
    while True:
        for response in stream(path, request):
            return response


def create(key: str) -> None:
    """Creates a key unless it exists."""
    is_absent = {"key": encode(key), "target": "VERSION", "version": 0}
    call("kv/txn", {"compare": [is_absent], "success": [{"request_put": {"key": encode(key)}}]})
