"""Measures the CPU time that archiving adds to a put, and restores of 100 MB and 1 GB:

    python3 tests/procedures/measure.py DIR MINIO

DIR has optimised builds of detcd and detcd-load. This is a benchmark: it prints ratios, and asserts nothing.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from cluster import Cluster, Process, arguments, free_ports, run, wait_for

ROUNDS, ROUND_S = 12, 5


def cpu_seconds(cluster):
    """Returns the CPU time of all members, and that of their archivers."""
    tasks = [task for member in cluster.members for task in Path(f"/proc/{member.process.pid}/task").iterdir()]
    times = [(int((task / "schedstat").read_text().split()[0]) / 1e9, (task / "comm").read_text()) for task in tasks]
    return sum(seconds for seconds, _ in times), sum(seconds for seconds, name in times if name == "archive\n")


def archived(cluster):
    wait_for("the archive", lambda: all(not cluster.metric(url, "detcd_archive_lag_seconds") for url in cluster.urls))


def revision(cluster):
    return cluster.metric(cluster.urls[0], "etcd_debugging_mvcc_current_revision")


def cpu_per_put(programs, folder):
    flags = ["--auto-compaction-mode", "revision", "--auto-compaction-retention", 1000]
    with (
        Cluster(programs / "detcd", folder / "plain", 3, flags) as plain,
        Cluster(
            programs / "detcd", folder / "archiving", 3, [*flags, "--archive-url", "s3://backups/cpu"]
        ) as archiving,
    ):
        ratios, shares = [], []
        for cluster in (plain, archiving):
            archived(cluster.start())
        for _ in range(ROUNDS):
            # Both are loaded at once, so that they see the same machine. Polling the lag would cost CPU time.
            before = {cluster: (revision(cluster), cpu_seconds(cluster)) for cluster in (plain, archiving)}
            load = [programs / "detcd-load", "--op", "put", "--seconds", ROUND_S, "--endpoints"]
            with ThreadPoolExecutor() as pool:
                list(pool.map(partial(run, *load), [",".join(cluster.urls) for cluster in before]))
            costs = {}
            for cluster, (first, then) in before.items():
                now, puts = cpu_seconds(cluster), revision(cluster) - first
                costs[cluster] = [(after - earlier) / puts for after, earlier in zip(now, then)]
            ratios.append(costs[archiving][0] / costs[plain][0])
            shares.append(costs[archiving][1] / costs[archiving][0])
    print(
        f"CPU per put with an archive / without: median {statistics.median(ratios):.3f} of {[round(it, 3) for it in ratios]}"
    )
    print(f"the archivers' share of the members' CPU time: {statistics.median(shares):.1%}")


def restore(programs, folder, megabytes):
    url = f"s3://backups/{megabytes}"
    with Cluster(programs / "detcd", folder / f"source-{megabytes}", 1, ["--archive-url", url]) as source:
        archived(source.start())
        load = ["--preload", megabytes * 1000, "--value-bytes", 1000, "--op", "get", "--seconds", 0.1]
        run(programs / "detcd-load", "--endpoints", source.urls[0], *load)
        archived(source)
    with Cluster(programs / "detcd", folder / f"restored-{megabytes}", 1) as restored:
        begin = time.monotonic()
        command = [programs / "detcd", "restore", url, "--bump-revision", "0", *restored.founding[0]]
        _, status, usage = os.wait4(subprocess.Popen(command).pid, 0)
        seconds = time.monotonic() - begin
        member_bytes = restored.start().metric(restored.urls[0], "process_resident_memory_bytes")
    print(
        f"{megabytes} MB: status {status}, {seconds:.1f} s, {usage.ru_utime + usage.ru_stime:.1f} s of CPU, peak "
        f"{usage.ru_maxrss / 1024:.0f} MiB; a member on the result takes {member_bytes / 2**20:.0f} MiB"
    )


def main(programs, minio, folder):
    (port,) = free_ports(1)
    (folder / "minio/backups").mkdir(parents=True)
    os.environ.update(
        AWS_ENDPOINT_URL=f"http://127.0.0.1:{port}", AWS_ACCESS_KEY_ID="access", AWS_SECRET_ACCESS_KEY="secret-key"
    )
    os.environ.update(
        MINIO_ROOT_USER="access", MINIO_ROOT_PASSWORD="secret-key", MINIO_UPDATE="off", MINIO_BROWSER="off"
    )
    serve = [minio, "server", "--address", f"127.0.0.1:{port}", "--certs-dir", folder / "none", folder / "minio"]
    with Process(folder / "minio.log", *serve).start():
        wait_for("MinIO", lambda: urllib.request.urlopen(f"http://127.0.0.1:{port}/minio/health/ready", timeout=2))
        cpu_per_put(programs, folder)
        for megabytes in (100, 1000):
            restore(programs, folder, megabytes)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(*arguments(sys.argv[1:]), Path(temporary))
