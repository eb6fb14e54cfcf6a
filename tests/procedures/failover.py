"""Measures for how long a killed leader stops the writes of etcd's Go client, on detcd and on etcd:

    failover.py DETCD ETCD GO_PROBE [KILLS]

Prints the table of docs/server/failover.md.
"""

import contextlib
import itertools
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import Cluster, arguments, wait_for


def now_ms():
    return int(time.time() * 1000)


class Probe(contextlib.ExitStack):
    """A client that prints the lines of tests/etcd/probe."""

    def __init__(self, *command):
        super().__init__()
        self.lines = []
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.callback(self.process.kill)
        self.reader = threading.Thread(target=lambda: self.lines.extend(map(str.split, self.process.stdout)))
        self.reader.start()

    def finish(self):
        self.process.stdin.close()
        self.process.wait()
        self.reader.join()

    def acknowledged(self):
        return sorted(int(line[2]) for line in self.lines if line[0] == "write" and line[3] == "ok")


def leader_of(cluster):
    """Returns the number of the leader, once all members have one."""

    def find():
        if not all(cluster.metric(url, "etcd_server_has_leader") for url in cluster.urls):
            return []
        return [number for number, url in enumerate(cluster.urls) if cluster.metric(url, "etcd_server_is_leader")]

    return wait_for("a leader", find)[0]


def pause_ms(cluster, go_probe):
    """Kills the leader, and returns the longest time between two acknowledged writes."""
    leader = leader_of(cluster)
    with Probe(go_probe, "10ms", *(url for url in cluster.urls if url != cluster.urls[leader])) as probe:
        wait_for("writes", lambda: len(probe.acknowledged()) > 30)
        killed_at = now_ms()
        cluster.members[leader].kill()
        wait_for("writes after the kill", lambda: sum(at > killed_at for at in probe.acknowledged()) > 20)
        times = probe.acknowledged()
    cluster.members[leader].start()
    return max(after - before for before, after in itertools.pairwise(times) if after > killed_at)


def measure_kills(detcd, etcd, go_probe, folder, kills):
    def pauses(program, count):
        # etcd would let a restarted member campaign at once.
        flags = ["--initial-election-tick-advance=false"]
        with Cluster(program, folder / f"{program.name}-{count}", count, flags) as cluster:
            cluster.start()
            return [pause_ms(cluster, go_probe) for _ in range(kills)]

    print("| Members | detcd, median | Longest | etcd, median | Longest |\n|---|---|---|---|---|")
    for count in (3, 5):
        with ThreadPoolExecutor() as pool:
            ours, theirs = pool.map(pauses, [detcd, etcd], [count] * 2)
        figures = (f"{summary(run):.0f} ms" for run in (ours, theirs) for summary in (statistics.median, max))
        print(f"| {count} | {' | '.join(figures)} |", flush=True)
        assert statistics.median(ours) < min(200, statistics.median(theirs) / 5)


if __name__ == "__main__":
    detcd, etcd, go_probe = arguments(sys.argv[1:4])
    with tempfile.TemporaryDirectory() as name:
        measure_kills(detcd, etcd, go_probe, Path(name), int(sys.argv[4]) if sys.argv[4:] else 10)
