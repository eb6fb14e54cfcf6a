"""Fills a file system of 1 GiB for each member, and then ten times deletes a random tenth, compacts, and fills it again:

    full_disks.py DETCD MEMBERS

It mounts the file systems, so it needs root. Some rounds also restart or defragment the members.
Writes must resume in each round, and `detcd verify` must pass at the end.
"""

import base64
import contextlib
import random
import sys
import tempfile
import time
from pathlib import Path

from cluster import FAILURES, TIMEOUT_S, Cluster, arguments, encode, run, wait_for

DISK_BYTES = 1 << 30
VALUE_BYTES = 32 << 10
KEYS_PER_WRITE = 16
FLAGS = [f"--memory-limit-bytes={320 << 20}", f"--quota-backend-bytes={8 << 30}"]
ROUNDS = 10
# The disks are full once they have refused writes for this long.
FULL_AFTER_S = 6


def put(key):
    return {"request_put": {"key": key, "value": base64.b64encode(random.randbytes(VALUE_BYTES)).decode()}}


def fill(cluster, round_number, keys_min):
    """Writes new keys until the disks are full, and returns them. For the first `keys_min`, it waits longer."""
    keys, written_at = [], time.monotonic()
    while time.monotonic() - written_at < (FULL_AFTER_S if len(keys) >= keys_min else TIMEOUT_S):
        batch = [encode(f"{round_number}/{len(keys) + number}") for number in range(KEYS_PER_WRITE)]
        try:
            cluster.call("kv/txn", {"success": [put(key) for key in batch]}, cluster.urls[0])
        except FAILURES:
            time.sleep(0.5)
        else:
            keys += batch
            written_at = time.monotonic()
    return keys


def delete_and_compact(cluster, keys):
    for first in range(0, len(keys), 100):
        txn = {"success": [{"request_delete_range": {"key": key}} for key in keys[first : first + 100]]}
        revision = wait_for("a deletion", lambda txn=txn: cluster.call("kv/txn", txn))["header"]["revision"]
    cluster.call("kv/compaction", {"revision": revision})


def count_keys(cluster, url):
    everything = {"key": encode("\0"), "range_end": encode("\0"), "count_only": True}
    return int(wait_for(f"a read of {url}", lambda: cluster.call("kv/range", everything, url))["count"])


def run_rounds(cluster):
    live = fill(cluster, 0, 1)
    print(f"{len(live) * VALUE_BYTES >> 20} MiB fit", flush=True)
    for round_number in range(1, ROUNDS + 1):
        random.shuffle(live)
        deleted, live = live[: len(live) // 10], live[len(live) // 10 :]
        if round_number % 3 == 2:
            for member in cluster.members:
                member.kill()
            cluster.start()
        delete_and_compact(cluster, deleted)
        if round_number % 3 == 0:
            with contextlib.suppress(*FAILURES):
                cluster.call("maintenance/defragment", {})
        written = fill(cluster, round_number, len(deleted) * 3 // 4)
        live += written
        print(f"round {round_number}: {len(written)} keys follow {len(deleted)} deletions", flush=True)
        assert len(written) >= len(deleted) * 3 // 4
        assert all(count_keys(cluster, url) >= len(live) for url in cluster.urls)


if __name__ == "__main__":
    (detcd,), count = arguments(sys.argv[1:2]), int(sys.argv[2])
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as mounts:
        directories = [Path(name, f"m{number}.detcd") for number in range(count)]
        for directory in directories:
            directory.mkdir()
            run("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES},mode=700", "tmpfs", directory)
            mounts.callback(run, "umount", directory)
        with Cluster(detcd, Path(name), count, FLAGS) as members:
            run_rounds(members.start())
            members.stop()
        for directory in directories:
            run(detcd, "verify", directory)
