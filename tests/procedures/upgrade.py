"""Upgrades an encrypted cluster with an archive under a writer, rolls it back under a hold, and upgrades it again:

    python3 tests/procedures/upgrade.py DETCD RELEASED_DETCD

The state after each restart must restore by revision and by time. The released program must verify what was archived
under the hold.
"""

import datetime
import json
import os
import sys
import tempfile
import time
from pathlib import Path

from cluster import Background, Cluster, arguments, encode, run, wait_for

HOLD = "--hold-cluster-version"


class Writer:
    """Writes a new key each time, and notes the revisions of those that were acknowledged."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.attempts = 0
        self.revisions = {}

    def step(self, _):
        self.attempts += 1
        key = encode(f"key {self.attempts}")
        response = self.cluster.call("kv/put", {"key": key, "value": key}, self.cluster.urls[self.attempts % 3])
        self.revisions[key] = response["header"]["revision"]
        time.sleep(0.02)

    def await_archive(self):
        """Waits until all members report further writes as archived."""
        wanted = self.cluster.all_keys()[1] + 20
        for url in self.cluster.urls:
            wait_for("the archive", lambda url=url: (self.cluster.metric(url, "detcd_archive_revision") or 0) >= wanted)


def restart(writer, number, program, flags):
    """Restarts a member with another program under writes. Returns the keys, the revision and the time after that."""
    cluster = writer.cluster
    member = cluster.members[number]
    with Background(writer.step):
        writer.await_archive()
        member.stop()
        member.command = [str(program), *(word for word in member.command[1:] if word != HOLD), *flags]
        member.start()
        wait_for("readiness", lambda: cluster.open(cluster.urls[number], "/readyz"))
        writer.await_archive()
    for url in cluster.urls:
        wait_for("a linearizable read", lambda url=url: cluster.call("kv/range", {"key": encode("any")}, url))
    keys, revision = cluster.all_keys()
    assert all(keys[key]["mod_revision"] == written for key, written in writer.revisions.items())
    # Times have a resolution of 10 ms.
    time.sleep(0.05)
    now = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
    time.sleep(0.05)
    return keys, revision, now


def last_revision(program, archive, key):
    """Verifies the archive, which must have no gap."""
    (span,) = json.loads(run(program, "verify", archive, "-w", "json", *key))["spans"]
    return span["last"]["revision"]


def main(detcd, released, folder):
    archive = folder / "archive"
    (folder / "key").write_text(os.urandom(32).hex())
    key = ["--encryption-key-file", folder / "key"]
    with Cluster(
        released, folder / "cluster", 3, ["--archive-url", archive, "--archive-max-lag", "2s", *key]
    ) as cluster:
        writer = Writer(cluster.start())
        states = [restart(writer, number, detcd, [HOLD]) for number in range(3)]
        held_revision = states[-1][1]
        states += [restart(writer, number, released, []) for number in range(3)]
        assert last_revision(released, archive, key) >= held_revision
        states += [restart(writer, number, detcd, []) for number in range(3)]
        # Only a later write proves that the archive is complete up to the time of the last state.
        writer.step(None)
        _, final_revision = cluster.all_keys()
        cluster.stop()
    assert last_revision(detcd, archive, key) == final_revision
    for keys, revision, now in states:
        for target in ["--revision", revision], ["--time", now]:
            with tempfile.TemporaryDirectory() as place, Cluster(detcd, Path(place), 1, key) as restored:
                run(detcd, "restore", archive, *target, *key, *restored.founding[0])
                assert restored.start().all_keys() == (keys, revision + 10**9), target
    print(f"{len(writer.revisions)} acknowledged writes are kept; {len(states)} states restore by revision and by time")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(*arguments(sys.argv[1:]), Path(temporary))
