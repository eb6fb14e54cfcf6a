"""Measures stores of random 10 KB values that exceed the memory limit of a cgroup. It needs root.

    python3 -B tests/procedures/large_store.py CASE SERVER DETCD_LOAD ETCDCTL --gigabytes 8 --limit-mib 3072

`single` also takes etcd as the server. This is a benchmark: it fails only if a request or a member does.
"""

import argparse
import contextlib
import json
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from cluster import FAILURES, Cluster, Process, encode, isolate, wait_for
from peaks import peak_during
from rejoin import MIB, VALUE_BYTES, cgroup

GB = 10**9
HOT_OBJECTS = 10_000
LISTED_PAGES = 100
SLOW_TIMEOUT_S = 900
# The writer pauses while the joiner is probed.
PROBE_TIMEOUT_S = 0.1
FLAGS = ["--quota-backend-bytes=1000000000000"]


@dataclass
class Options:
    case: str
    server: Path
    load: Path
    etcdctl: Path
    gigabytes: float
    limit_mib: int
    # `single` overwrites a hot set until it has written this much, which should take several checkpoints.
    hot_gigabytes: int

    @property
    def objects(self) -> int:
        return int(self.gigabytes * GB) // VALUE_BYTES


def run_slow(*command: object) -> str:
    words = [str(word) for word in command]
    done = subprocess.run(words, capture_output=True, text=True, check=False, timeout=SLOW_TIMEOUT_S)
    assert done.returncode == 0, f"{command}: {done.stderr}"
    return done.stdout


def load_command(options: Options, url: str, phases: str, objects: int, *more: object) -> list[str]:
    shape = ["--objects", objects, "--value-bytes", VALUE_BYTES, "--random"]
    return [str(word) for word in (options.load, "kube", phases, "--json", "--endpoints", url, *shape, *more)]


def io_bytes(member: Process, counter: str) -> int:
    counters = dict(line.split(": ") for line in Path(f"/proc/{member.process.pid}/io").read_text().splitlines())
    return int(counters[counter])


def disk_gigabytes(folder: Path) -> float:
    return int(run_slow("du", "--summarize", "--block-size=1", folder).split()[0]) / GB


def measured(what: str, member: Process, work: Callable[[], object]) -> None:
    begin = time.monotonic()
    peak_bytes = peak_during(lambda: member.process.pid if member.process else 0, work)
    print(f"{what}: {time.monotonic() - begin:.1f} s, at most {peak_bytes // MIB} MiB of anonymous memory", flush=True)


def wait_until_serving(cluster: Cluster, number: int) -> None:
    end = time.monotonic() + SLOW_TIMEOUT_S
    while time.monotonic() < end:
        assert cluster.members[number].process.poll() is None, "the member has exited"
        with contextlib.suppress(*FAILURES):
            cluster.call("kv/range", {"key": encode("none")}, cluster.urls[number])
            return
        time.sleep(0.05)
    raise AssertionError("the member does not serve")


def limited(options: Options, stack: contextlib.ExitStack, folder: Path, count: int) -> Cluster:
    """Returns a cluster whose members each have a cgroup. Go does not read the limit, and is told."""
    limit_bytes = options.limit_mib * MIB
    cgroups = [stack.enter_context(cgroup(f"{folder.name}-{number}", limit_bytes)) for number in range(count)]
    cluster = stack.enter_context(Cluster(options.server, folder, count, FLAGS))
    for member, path in zip(cluster.members, cgroups):
        member.command[:0] = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(path / "cgroup.procs")]
        member.command[:0] = ["env", f"GOMEMLIMIT={limit_bytes // 8 * 5}"]
    return cluster


def single(options: Options, stack: contextlib.ExitStack, folder: Path) -> None:
    """Fills one member, restarts it, lists cold values, and overwrites a hot set."""
    cluster = limited(options, stack, folder / "single", 1).start()
    (member,) = cluster.members
    (url,) = cluster.urls

    def pids() -> list[object]:
        return ["--server-pids", member.process.pid]

    fill = load_command(options, url, "fill,rest", options.objects, "--seconds", 3, *pids())
    measured("fill", member, lambda: run_slow(*fill))
    print(f"disk at rest: {disk_gigabytes(cluster.folder):.1f} GB")
    member.kill()
    measured("restart", member, lambda: (member.start(), wait_until_serving(cluster, 0)))
    print(f"read by the restart, without mapped files: {io_bytes(member, 'rchar') / GB:.2f} GB")
    sample = ["--sample-pages", LISTED_PAGES, "--seconds", 0.1]
    print("list:", json.loads(run_slow(*load_command(options, url, "list", options.objects, *sample, *pids()))))

    if not options.hot_gigabytes:
        return
    hot_bytes = options.hot_gigabytes * GB

    def overwrite() -> None:
        for _ in range(hot_bytes // (HOT_OBJECTS * VALUE_BYTES)):
            run_slow(*load_command(options, url, "update", HOT_OBJECTS))
            revision = cluster.call("kv/range", {"key": encode("none")})["header"]["revision"]
            cluster.call("kv/compaction", {"revision": revision})

    written_before = io_bytes(member, "wchar")
    measured("overwriting a hot set", member, overwrite)
    print(f"bytes written for each byte: {(io_bytes(member, 'wchar') - written_before) / hot_bytes:.2f}")


def join(options: Options, stack: contextlib.ExitStack, folder: Path) -> None:
    """Fills two members, and starts the third during 1,000 writes/s."""
    cluster = limited(options, stack, folder / "join", 3)
    for member in cluster.members[:2]:
        member.start()
    wait_until_serving(cluster, 0)
    number = wait_for(
        "a leader", lambda: [n for n in (0, 1) if cluster.metric(cluster.urls[n], "etcd_server_is_leader")]
    )
    leader = cluster.members[number[0]]
    url = cluster.urls[number[0]]
    measured("fill", leader, lambda: run_slow(*load_command(options, url, "fill", options.objects)))
    writes = load_command(options, url, "steady", HOT_OBJECTS, "--rate", 1000, "--seconds", 5)
    joiner = cluster.members[2].start()
    rounds = []

    def write_until_joined() -> None:
        while not any(is_joined for _, is_joined in rounds):
            report = json.loads(run_slow(*writes))
            assert all(member.process.poll() is None for member in cluster.members), "a member has exited"
            try:
                with cluster.open(cluster.urls[2], "/v3/kv/range", {"key": encode("none")}, PROBE_TIMEOUT_S):
                    rounds.append((report, True))
            except FAILURES:
                rounds.append((report, False))

    measured("join, leader", leader, lambda: measured("join, joiner", joiner, write_until_joined))
    print(*(report for report, _ in rounds), sep="\n")


def restore(options: Options, stack: contextlib.ExitStack, folder: Path) -> None:
    """Fills one member, backs it up, and starts another from the backup."""
    backup = folder / "backup"
    with contextlib.ExitStack() as first, tempfile.TemporaryDirectory() as data:
        source = limited(options, first, Path(data), 1).start()
        run_slow(*load_command(options, source.urls[0], "fill", options.objects))
        save = [options.etcdctl, "--endpoints", source.urls[0], "snapshot", "save", backup]
        measured("backup", source.members[0], lambda: run_slow(*save))
        first.close()
    target = limited(options, stack, folder / "restored", 1)
    (member,) = target.members
    member.command += ["--restore-from", str(backup)]
    measured("restore", member, lambda: (member.start(), wait_until_serving(target, 0)))
    everything = {"key": encode("/"), "range_end": encode("0"), "count_only": True}
    assert int(target.call("kv/range", everything)["count"]) == options.objects


def main() -> None:
    cases = {"single": single, "join": join, "restore": restore}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("case", choices=cases)
    for program in ("server", "load", "etcdctl"):
        parser.add_argument(program, type=lambda path: Path(path).resolve())
    parser.add_argument("--gigabytes", type=float, default=2)
    parser.add_argument("--limit-mib", type=int, default=1024)
    parser.add_argument("--hot-gigabytes", type=int, default=4)
    options = Options(**vars(parser.parse_args()))
    isolate()
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        cases[options.case](options, stack, Path(folder))


if __name__ == "__main__":
    main()
