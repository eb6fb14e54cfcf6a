"""A follower at 75 % of its cgroup's memory limit gets a snapshot under a writer. No put may fail, and no member die.

Usage: rejoin.py DETCD [LIMIT_MIB]. It needs root, to create cgroups below its own.
"""

import base64
import contextlib
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from cluster import FAILURES, Background, Cluster, Process, arguments, encode, wait_for

MIB = 1 << 20
USED_SHARE = 0.75
VALUE_BYTES = 10_000
PUTS_PER_TXN = 100
# More than the leader keeps of its log.
MISSED_TXNS = 40
PAUSE_S = 0.002
PUTS_PER_COMPACTION = 500
# If the values moved to disk, the store would never reach its share of the limit.
FLAGS = ["--quota-backend-bytes=100000000000", "--value-memory-bytes=-1"]


def set_limit(path: Path, limit_bytes: int) -> None:
    files = [path / name for name in ("memory.limit_in_bytes", "memory.max") if (path / name).exists()]
    assert files, f"{path.parent} does not delegate the memory controller"
    files[0].write_text(str(limit_bytes))


@contextlib.contextmanager
def cgroup(name: str, limit_bytes: int) -> Iterator[Path]:
    """Creates a memory cgroup below this process's, in v1 or v2."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    is_v1 = "memory" in own
    parent = Path("/sys/fs/cgroup/memory" + own["memory"] if is_v1 else "/sys/fs/cgroup" + own[""])
    path = parent / f"detcd-{os.getpid()}-{name}"
    path.mkdir()
    try:
        set_limit(path, limit_bytes)
        yield path
    finally:
        path.rmdir()


def anonymous_bytes(member: Process) -> int:
    lines = Path(f"/proc/{member.process.pid}/status").read_text().splitlines()
    return next((int(line.split()[1]) << 10 for line in lines if line.startswith("RssAnon:")), 0)


def random_put(key: str) -> dict[str, str]:
    return {"key": encode(key), "value": base64.b64encode(os.urandom(VALUE_BYTES)).decode()}


def put_many(cluster: Cluster, url: str, prefix: int) -> int:
    """Writes a megabyte, and returns the revision."""
    puts = [{"requestPut": random_put(f"{prefix}/{number}")} for number in range(PUTS_PER_TXN)]
    return int(cluster.call("kv/txn", {"success": puts}, url)["header"]["revision"])


def rejoin(cluster: Cluster, cgroups: list[Path], limit_bytes: int) -> None:
    leader = next(url for url in cluster.urls if cluster.metric(url, "etcd_server_is_leader"))
    number = (cluster.urls.index(leader) + 1) % 3
    url, follower = cluster.urls[number], cluster.members[number]
    prefixes = 0
    while anonymous_bytes(follower) < USED_SHARE * limit_bytes:
        assert prefixes * PUTS_PER_TXN * VALUE_BYTES < limit_bytes, "the store is not in memory"
        put_many(cluster, leader, prefixes)
        prefixes += 1
    # The leader uses more, because it has decoded the requests. The sizing rule applies to it as well.
    for member, path in zip(cluster.members, cgroups):
        if member is not follower:
            set_limit(path, max(limit_bytes, int(anonymous_bytes(member) / USED_SHARE)))
    follower.stop()
    for prefix in range(MISSED_TXNS):
        revision = put_many(cluster, leader, prefix % prefixes)
        cluster.call("kv/compaction", {"revision": revision, "physical": True}, leader)
    puts = 0

    def write(number: int) -> None:
        nonlocal puts
        try:
            header = cluster.call("kv/put", random_put(f"{number % prefixes}/0"), leader)["header"]
            if number % PUTS_PER_COMPACTION == 0:
                cluster.call("kv/compaction", {"revision": header["revision"]}, leader)
        except FAILURES as error:
            raise AssertionError(f"a write has failed: {error}") from error
        puts += 1
        time.sleep(PAUSE_S)

    peak_bytes = 0

    def sample(_: int) -> None:
        nonlocal peak_bytes
        peak_bytes = max(peak_bytes, anonymous_bytes(follower))
        time.sleep(PAUSE_S)

    def has_caught_up() -> bool:
        assert all(member.process.poll() is None for member in cluster.members), "a member was killed"
        return bool(cluster.call("kv/range", {"key": encode("0/0")}, url))

    follower.start()
    with Background(write) as writer, Background(sample):
        wait_for("the follower has caught up", has_caught_up)
        caught_up_at = puts
        wait_for("more puts", lambda: puts > caught_up_at + PUTS_PER_COMPACTION or writer.error)
    assert has_caught_up() and "dropped the store" in follower.log.read_text()
    share = 100 * peak_bytes / limit_bytes
    print(f"a store of {prefixes} MB; the follower's peak was {share:.0f} % of its limit; {puts} puts, and none failed")


def main(detcd: Path, limit_bytes: int) -> None:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        cgroups = [stack.enter_context(cgroup(f"m{number}", limit_bytes)) for number in range(3)]
        cluster = stack.enter_context(Cluster(detcd, Path(folder), 3, FLAGS))
        for member, path in zip(cluster.members, cgroups):
            member.command[:0] = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(path / "cgroup.procs")]
        rejoin(cluster.start(), cgroups, limit_bytes)


if __name__ == "__main__":
    main(*arguments(sys.argv[1:2]), int(sys.argv[2] if sys.argv[2:] else 512) * MIB)
