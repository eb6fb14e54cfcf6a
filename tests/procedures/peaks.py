"""Measures the peak memory of each large operation on a store that takes 75 % of the member's limit, under a writer.

It fails if a member or a tool exceeds that limit, or if a write or an operation fails (docs/server/operating.md).
"""

import argparse
import json
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from cluster import FAILURES, TIMEOUT_S, Cluster, Process, arguments, encode, free_ports, run, wait_for

MIB = 1 << 20
STORE_SHARE = 0.75
# For the rate of the writer, a store counts as having at most this many objects.
WRITTEN_OBJECTS_MAX = 50_000
# A running member has up to this much of its log in memory.
LOG_BYTES = 32 * MIB
SAMPLE_INTERVAL_S = 0.005
# The reserve for deleting one key of `detcd-load kube`, and the share of the limit that the alarm does not count
# (docs/reference/resources.md).
TOMBSTONE_BYTES = 43 * 1.25 + 112
UNRESERVED_SHARE = 0.05
ALL_KEYS = {"key": encode("/kubeload/"), "range_end": encode("/kubeload0")}
# If large values moved to disk, the store would take far less than its share of the limit.
FLAGS = ["--quota-backend-bytes=100000000000", "--value-memory-bytes=-1"]


@dataclass
class Options:
    detcd: Path
    load: Path
    etcdctl: Path
    megabytes: int
    has_limit: bool
    # The writer overwrites this share of the store each second, and compacts as often.
    written_share: float


def anonymous_bytes(pid: int) -> int:
    """Returns the RssAnon of a process, or 0 if it has ended."""
    try:
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    except OSError:
        return 0
    return next((int(line.split()[1]) << 10 for line in lines if line.startswith("RssAnon:")), 0)


def peak_during(pid: Callable[[], int], work: Callable[[], object]) -> int:
    """Returns the highest memory use of a process during `work`. The process may be restarted."""
    peak = 0
    done = threading.Event()

    def sample() -> None:
        nonlocal peak
        while not done.wait(SAMPLE_INTERVAL_S):
            peak = max(peak, anonymous_bytes(pid()))

    sampler = threading.Thread(target=sample)
    sampler.start()
    try:
        work()
    finally:
        done.set()
        sampler.join()
    return peak


class Store:
    """A member, and the operations on its store."""

    def __init__(self, options: Options, cluster: Cluster, objects: int, value_bytes: int, is_random: bool) -> None:
        self.options = options
        self.cluster = cluster
        self.member = cluster.members[0]
        self.url = cluster.urls[0]
        self.objects = objects
        self.shape = ["--objects", objects, "--value-bytes", value_bytes, *["--random"] * is_random]
        self.rest_bytes = 0
        self.limit_bytes = 0
        self.problems: list[str] = []

    def fill(self) -> None:
        """Writes the objects, and restarts the member with the limit of which they take 75 %."""
        self.cluster.start()
        run(*self.load_command("fill"))
        self.restart()
        log_bytes = self.cluster.metric(self.url, 'detcd_memory_part_bytes{part="log"}')
        self.rest_bytes = int(anonymous_bytes(self.member.process.pid) - log_bytes + LOG_BYTES)
        with_reserve = (self.rest_bytes + self.objects * TOMBSTONE_BYTES) / (STORE_SHARE + UNRESERVED_SHARE)
        self.limit_bytes = int(max(self.rest_bytes / STORE_SHARE, with_reserve))
        print(f"at rest {self.rest_bytes // MIB} MiB, limit {self.limit_bytes // MIB} MiB", flush=True)
        self.member.command.append(f"--memory-limit-bytes={self.limit_bytes if self.options.has_limit else -1}")
        self.restart()

    def load_command(self, phases: str, *more: object) -> list[str]:
        command = [self.options.load, "kube", phases, "--json", "--endpoints", self.url, *self.shape, *more]
        return [str(word) for word in command]

    def call(self, path: str, body: dict[str, object]) -> dict:
        with self.cluster.open(self.url, f"/v3/{path}", body, timeout=TIMEOUT_S) as response:
            return json.load(response)

    def revision(self) -> int:
        return int(self.call("kv/range", {"key": encode("none")})["header"]["revision"])

    def restart(self) -> None:
        self.member.kill()
        self.member.start()
        wait_for("the member serves reads", self.revision)

    def report(self, name: str, peak_bytes: int, failed_writes: int = 0) -> None:
        percent = 100 * peak_bytes / self.limit_bytes
        print(f"  {name:<34}{peak_bytes // MIB:>6} MiB{percent:>5.0f} %{failed_writes:>7} writes failed", flush=True)
        if failed_writes or (self.options.has_limit and percent >= 100):
            self.problems.append(f"{name} exceeds the limit, or writes have failed")

    def measure(self, name: str, work: Callable[[], object]) -> None:
        self.report(name, peak_during(lambda: self.member.process.pid, work))

    def measure_under_writer(self, name: str, work: Callable[[], object] | None, seconds: int = 6) -> None:
        """Repeats `work` beside a writer, in a new process, whose heap no earlier operation has grown."""
        self.restart()
        rate = int(min(self.objects, WRITTEN_OBJECTS_MAX) * self.options.written_share)
        command = self.load_command("steady", "--rate", rate, "--compact-every", 1, "--seconds", seconds)
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as writer:

            def repeat() -> None:
                while work and writer.poll() is None:
                    try:
                        work()
                    except (AssertionError, *FAILURES) as error:
                        self.problems.append(f"{name} has failed: {str(error)[-200:]}")
                writer.wait()

            peak_bytes = peak_during(lambda: self.member.process.pid, repeat)
            assert writer.returncode == 0, f"the writer has failed during {name}"
            (figures,) = json.loads(writer.communicate()[0])["cluster"]
        self.report(name, peak_bytes, int(figures["writes_failed"]))

    def measure_tool(self, name: str, *words: object) -> None:
        with subprocess.Popen([self.options.detcd, *map(str, words)], stdout=subprocess.DEVNULL) as tool:
            self.report(name, peak_during(lambda: tool.pid, tool.wait))
        assert tool.returncode == 0, name

    def etcdctl(self, *words: object) -> None:
        run(self.options.etcdctl, "--endpoints", self.url, f"--command-timeout={TIMEOUT_S}s", *words)

    def read_everything(self) -> None:
        with self.cluster.open(self.url, "/v3/kv/range", ALL_KEYS, timeout=TIMEOUT_S) as response:
            while response.read(MIB):
                pass

    def send_snapshot(self) -> None:
        """Adds a learner, waits until it has the store, and removes it."""
        client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        add = {"peerURLs": [peer], "isLearner": True}
        member_id = wait_for("the learner is added", lambda: self.call("cluster/member/add", add))["member"]["ID"]
        revision = self.revision()
        initial = f"m0=http://127.0.0.1:{self.cluster.ports[1]},learner={peer}"
        with tempfile.TemporaryDirectory(dir=self.cluster.folder) as folder:
            flags = ["--name=learner", "--data-dir", Path(folder) / "data", "--initial-cluster-state=existing"]
            flags += ["--initial-cluster", initial, "--initial-advertise-peer-urls", peer, "--listen-peer-urls", peer]
            flags += ["--listen-client-urls", client, "--advertise-client-urls", client, *FLAGS]

            def has_caught_up() -> bool:
                return (self.cluster.metric(client, "etcd_debugging_mvcc_current_revision") or 0) >= revision

            with Process(self.cluster.folder / "learner.log", self.options.detcd, *flags).start():
                wait_for("the learner has the store", has_caught_up)
                self.call("cluster/member/remove", {"ID": member_id})

    def delete_everything(self) -> None:
        """Deletes all objects beside a writer of another key, and frees their memory."""
        failed_writes = 0
        deletion = threading.Thread(target=self.call, args=["kv/deleterange", ALL_KEYS])

        def write() -> None:
            nonlocal failed_writes
            deletion.start()
            is_deleted = False
            while not is_deleted:
                is_deleted = not deletion.is_alive()
                try:
                    self.call("kv/put", {"key": encode("other")})
                except OSError:
                    failed_writes += 1
            self.call("kv/compaction", {"revision": self.revision(), "physical": True})

        self.restart()
        self.report("deleting all keys", peak_during(lambda: self.member.process.pid, write), failed_writes)
        assert "count" not in self.call("kv/range", {**ALL_KEYS, "count_only": True})


def online_operations(store: Store) -> None:
    backup = store.cluster.folder / "backup.db"
    store.measure_under_writer("HashKV", lambda: store.call("maintenance/hashkv", {}))
    store.measure_under_writer("defragment", lambda: store.call("maintenance/defragment", {}))
    store.measure_under_writer("a range of all keys", store.read_everything)
    store.measure_under_writer("snapshot save", lambda: store.etcdctl("snapshot", "save", backup))
    store.measure_under_writer("sending a snapshot", store.send_snapshot)
    store.measure("restart", store.restart)


def offline_operations(store: Store) -> None:
    folder = store.cluster.folder
    data = folder / "m0.detcd"
    earlier = ["--revision", store.revision() - 1]
    store.etcdctl("snapshot", "save", folder / "backup.db")
    store.member.stop()
    store.measure_tool("verify", "verify", data)
    store.measure_tool("verify of two directories", "verify", data, data)
    store.measure_tool("verify --save --revision", "verify", data, "--save", folder / "saved.db", *earlier)
    for name, source in [
        ("a backup", [folder / "backup.db"]),
        ("a directory", [data]),
        ("--revision", [data, *earlier]),
    ]:
        with tempfile.TemporaryDirectory(dir=folder) as target:
            store.measure_tool(f"restore of {name}", "restore", *source, "--data-dir", Path(target) / "data")
    store.member.command.append("--force-new-cluster")
    store.measure("--force-new-cluster", store.restart)
    store.member.command.pop()


def large_values(store: Store) -> None:
    # That is long enough for a checkpoint, and for repacking.
    store.measure_under_writer("overwriting and compacting", None, seconds=int(1.2 / store.options.written_share))
    online_operations(store)
    offline_operations(store)
    archive = f"file://{store.cluster.folder}/archive"
    store.member.command.append(f"--archive-url={archive}")
    archive_now = [store.options.detcd, "archive-now", "--endpoints", store.url]
    store.measure_under_writer("uploading a base image", lambda: run(*archive_now))
    store.member.stop()
    store.member.command.pop()
    store.measure_tool("restore of an archive", "restore", archive, "--data-dir", store.cluster.folder / "restored")
    store.delete_everything()


def small_values(store: Store) -> None:
    online_operations(store)
    store.delete_everything()


def compressible_values(store: Store) -> None:
    store.member.command.remove("--compress-values=false")
    store.measure_under_writer("compressing the whole store", None, seconds=10)


def main(options: Options) -> None:
    store_bytes = options.megabytes * 1_000_000
    problems = []
    for operations, objects, value_bytes, is_random in [
        (large_values, store_bytes // 10_000, 10_000, True),
        (small_values, store_bytes // 400, 100, True),
        (compressible_values, store_bytes // 10_000, 10_000, False),
    ]:
        print(f"{objects} {'random' if is_random else 'compressible'} values of {value_bytes} bytes: ", end="")
        flags = FLAGS if is_random else [*FLAGS, "--compress-values=false"]
        with tempfile.TemporaryDirectory() as folder, Cluster(options.detcd, Path(folder), 1, flags) as cluster:
            store = Store(options, cluster, objects, value_bytes, is_random)
            store.fill()
            operations(store)
            problems += store.problems
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", nargs=3, metavar="PROGRAM", help="detcd, detcd-load and etcdctl")
    parser.add_argument("--megabytes", type=int, default=400, help="the size of each store")
    parser.add_argument("--no-limit", action="store_true", help="do not tell the member its limit")
    parser.add_argument("--written-percent", type=float, default=2, help="how much of it is overwritten each second")
    given = parser.parse_args()
    detcd, load, etcdctl = arguments(given.programs)
    main(Options(detcd, load, etcdctl, given.megabytes, not given.no_limit, given.written_percent / 100))
