"""Measures what a returning standby costs the writes of an etcd:

    python3 -B tests/procedures/standby_return.py DETCD DETCD_LOAD ETCD...

One etcd takes 1,000 writes/s all along. The standby is away for 10 s, for 100 s, and past a compaction. From its return
until it has caught up, the writes are timed in windows of 30 s, of which the worst counts. One more window follows
without it. The latencies are only printed, because they depend on the machine. The standby keeps its data in /dev/shm
and runs at the lowest priority, so that the figures show its calls, and not its share of the machine. With
`STANDBY_SHARES=1`, it has etcd's disk and priority.
"""

import json
import os
import sys
import tempfile
from pathlib import Path

from cluster import Cluster, arguments, run, wait_for

WRITES_PER_S = 1000
WINDOW_S = 30
WINDOWS_MAX = 4
SHAPE = ["--objects=10000", "--value-bytes=4000"]
SHARES = bool(os.environ.get("STANDBY_SHARES"))
REVISION = "etcd_debugging_mvcc_current_revision"


def run_load(load, source, phase, seconds=1):
    command = [load, "kube", phase, "--endpoints", source.urls[0], *SHAPE, "--rate", WRITES_PER_S, "--seconds", seconds]
    return json.loads(run(*command, "--json"))["cluster"][0]


def describe(figures):
    return f"p99 {figures['write_p99_ms']:.1f} ms, longest {figures['write_max_ms']:.0f} ms"


def compact(source):
    revision = int(source.metric(source.urls[0], REVISION))
    with source.open(source.urls[0], "/v3/kv/compaction", {"revision": revision, "physical": True}, timeout=90):
        return revision


def measure(load, source, standby, away_s, is_compacted):
    (url,), (member,) = standby.urls, standby.members
    member.kill()
    run_load(load, source, "steady", away_s)
    if is_compacted:
        compact(source)
    missed = source.metric(source.urls[0], REVISION)
    member.start()
    windows = []
    while not windows or standby.metric(url, REVISION) <= missed:
        assert len(windows) < WINDOWS_MAX, "the standby does not catch up"
        windows.append(run_load(load, source, "steady", WINDOW_S))
    returning = {name: max(window[name] for window in windows) for name in ("write_p99_ms", "write_max_ms")}
    snapshots, gaps = (standby.metric(url, f"detcd_standby_{name}_total") for name in ("snapshots", "gaps"))
    assert gaps == is_compacted and snapshots <= 1
    wait_for("the last write", lambda: standby.metric(url, REVISION) == source.metric(source.urls[0], REVISION))
    member.kill()
    alone = run_load(load, source, "steady", WINDOW_S)
    ratio = returning["write_p99_ms"] / alone["write_p99_ms"]
    case = "past a compaction" if is_compacted else f"after {away_s} s"
    print(
        f"{case}, with {snapshots:.0f} snapshot(s): {describe(returning)}; alone: {describe(alone)}; {ratio:.2f} times"
    )
    standby.start()
    compacted = compact(source)
    wait_for("the compaction", lambda: standby.metric(url, "etcd_debugging_mvcc_compact_revision") == compacted)


def main(detcd, load, etcd, folder, standby_folder):
    print(run(etcd, "--version").splitlines()[0])
    quota = ["--quota-backend-bytes", 4 << 30]
    with Cluster(etcd, folder / "etcd", 1, quota) as source:
        run_load(load, source.start(), "fill")
        with Cluster(detcd, standby_folder / "standby", 1, [*quota, "--standby-of", source.urls[0]]) as standby:
            if not SHARES:
                standby.members[0].command[:0] = ["chrt", "--idle", "0"]
            standby.start()
            wait_for("equal hashes", lambda: standby.metric(standby.urls[0], "detcd_standby_equal_revision"))
            for away_s, is_compacted in (10, False), (100, False), (10, True):
                measure(load, source, standby, away_s, is_compacted)


if __name__ == "__main__":
    sys.stdout.reconfigure(line_buffering=True)
    detcd, load, *etcds = arguments(sys.argv[1:])
    for etcd in etcds:
        with tempfile.TemporaryDirectory() as disk, tempfile.TemporaryDirectory(dir="/dev/shm") as memory:
            main(detcd, load, etcd, Path(disk), Path(disk if SHARES else memory))
