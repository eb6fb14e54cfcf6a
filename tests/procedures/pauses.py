"""Measures the longest put of a writer during a change of a role under many watchers, and during `Defragment`.

It fails if a put fails, or if the operation has not had its effect (docs/server/performance.md).
"""

import argparse
import base64
import contextlib
import http.client
import json
import random
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from cluster import Background, Cluster, encode, isolate, wait_for

WATCHERS_PER_STREAM = 500
VALUE_BYTES = 10_000
VALUES_PER_TXN = 100
SECRET = b"a-secret-that-must-not-stay"


class Client:
    """One connection to the JSON gateway of a cluster's first member."""

    def __init__(self, cluster: Cluster, token: str = "") -> None:
        self.connection = http.client.HTTPConnection(cluster.urls[0].removeprefix("http://"), timeout=600)
        self.headers = {"Authorization": token} if token else {}

    def send(self, path: str, body: str) -> http.client.HTTPResponse:
        self.connection.request("POST", f"/v3/{path}", body, self.headers)
        response = self.connection.getresponse()
        assert response.status == 200, f"{path}: {response.read()!r}"
        return response

    def call(self, path: str, **body: object) -> dict:
        return json.load(self.send(path, json.dumps(body)))


def report(name: str, writer: Client, work: Callable[[], object]) -> None:
    """Prints the longest put of a closed loop in two idle seconds, and during `work`."""
    times: list[float] = []

    def put(number: int) -> None:
        began = time.monotonic()
        writer.call("kv/put", key=encode(f"written/{number % 100}"), value=encode("v"))
        times.append(time.monotonic() - began)

    with Background(put):
        time.sleep(2)
        idle, began = len(times), time.monotonic()
        work()
        took_s = time.monotonic() - began
    before, during = (max(part) * 1000 for part in (times[:idle], times[idle:]))
    print(f"{name}: {took_s:.1f} s, {len(times) - idle} puts, the longest {during:.0f} ms ({before:.0f} ms before)")


def change_role(program: Path, folder: Path, watchers: int) -> None:
    """Revokes the permission of half of the watchers."""
    with Cluster(program, folder, 1, ["--bcrypt-cost=4"]).start() as cluster, contextlib.ExitStack() as streams:
        root = Client(cluster)
        for name in ("root", "app"):
            wait_for("users", lambda name=name: cluster.call("auth/role/add", {"name": name}))
            root.call("auth/user/add", name=name, password=name)
            root.call("auth/user/grant", user=name, role=name)
        ranges = [{"key": encode(f"{half}/"), "range_end": encode(f"{half}0")} for half in range(2)]
        for keys in ranges:
            root.call("auth/role/grant", name="app", perm={"permType": "READ", **keys})
        root.call("auth/enable")
        token = {name: root.call("auth/authenticate", name=name, password=name)["token"] for name in ("root", "app")}
        for first in range(0, watchers, WATCHERS_PER_STREAM):
            keys = [encode(f"{number % 2}/{number}") for number in range(first, first + WATCHERS_PER_STREAM)]
            body = "".join(json.dumps({"create_request": {"key": key}}) for key in keys)
            streams.enter_context(Client(cluster, token["app"]).send("watch", body))

        def wait_for_watchers(count: int) -> None:
            metric = "etcd_debugging_mvcc_watcher_total"
            wait_for(f"{count} watchers", lambda: cluster.metric(cluster.urls[0], metric) == count)

        def revoke() -> None:
            Client(cluster, token["root"]).call("auth/role/revoke", role="app", **ranges[0])
            wait_for_watchers(watchers // 2)
            time.sleep(1)

        wait_for_watchers(watchers)
        report(f"changing a role under {watchers} watchers", Client(cluster, token["root"]), revoke)


def defragment(program: Path, folder: Path, megabytes: int, in_files: bool) -> None:
    """Erases one value in a hundred, so that every value file has garbage."""
    flags = ["--quota-backend-bytes=100000000000", f"--value-memory-bytes={1 if in_files else -1}"]
    with Cluster(program, folder, 1, flags).start() as cluster:
        client, values = Client(cluster), random.Random(1)
        for txn in range(megabytes * 10**6 // (VALUE_BYTES * VALUES_PER_TXN)):
            pairs = [(f"kept/{txn}/{at}", values.randbytes(VALUE_BYTES)) for at in range(1, VALUES_PER_TXN)]
            pairs.append((f"secret/{txn}", SECRET + values.randbytes(VALUE_BYTES)))
            puts = [{"key": encode(key), "value": base64.b64encode(value).decode()} for key, value in pairs]
            client.call("kv/txn", success=[{"request_put": put} for put in puts])
        deleted = client.call("kv/deleterange", key=encode("secret/"), range_end=encode("secret0"))
        client.call("kv/compaction", revision=deleted["header"]["revision"], physical=True)
        name = f"defragmenting {megabytes} MB in {'value files' if in_files else 'memory'}"
        report(name, Client(cluster), lambda: client.call("maintenance/defragment"))
        cluster.stop()
        assert not [path for path in folder.rglob("*") if path.is_file() and SECRET in path.read_bytes()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("detcd", type=Path)
    parser.add_argument("--watchers", type=int, default=10_000)
    parser.add_argument("--megabytes", type=int, default=2_000)
    options = parser.parse_args()
    isolate()
    with tempfile.TemporaryDirectory() as folder:
        change_role(options.detcd.resolve(), Path(folder), options.watchers)
    for in_files in (False, True):
        with tempfile.TemporaryDirectory() as folder:
            defragment(options.detcd.resolve(), Path(folder), options.megabytes, in_files)


if __name__ == "__main__":
    main()
