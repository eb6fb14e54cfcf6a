"""Measures what real clients see of a killed leader, and of a stranded member with and without its flag:

    failover.py DETCD ETCD GO_PROBE JAVA_DIR KUBERNETES_DIR [KILLS]

Prints the tables of docs/server/failover.md.
"""

import contextlib
import itertools
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import FAILURES, Cluster, Process, arguments, free_ports, wait_for
from kubernetes import api_server

FLAG = "--disconnect-when-stranded"
# Calls count if they begin between these times after the fault.
SETTLED_MS = 5_000
END_MS = 11_000
KINDS = ["configmaps", "secrets", "services", "serviceaccounts", "pods", "namespaces", "nodes", "endpoints"]
POD = {"spec": {"containers": [{"name": "a", "image": "none"}]}}
OBJECT = {"metadata": {"generateName": "probe-"}, "template": POD}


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


class Relay:
    """Passes peer connections on to one member. Those between the members in `cut` fall silent."""

    def __init__(self, port, target, cut):
        self.listener = socket.create_server(("127.0.0.1", port))
        self.target = target
        self.cut = cut
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.connect, args=[self.listener.accept()[0]], daemon=True).start()

    def connect(self, near):
        with contextlib.suppress(OSError), near, socket.create_connection(("127.0.0.1", self.target)) as far:
            # The handshake names both members.
            hello = near.recv(4096, socket.MSG_PEEK)
            threading.Thread(target=self.copy, args=[hello, far, near], daemon=True).start()
            self.copy(hello, near, far)

    def copy(self, hello, source, sink):
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                if not (self.cut and all(member in hello for member in self.cut)):
                    sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)


def relayed(detcd, folder, flags, cut):
    ports = free_ports(9)
    cluster = Cluster(detcd, folder, 3, flags, ports=ports[:6])
    for member, advertised, own in zip(cluster.members, ports[3:6], ports[6:]):
        member.command += ["--listen-peer-urls", f"http://127.0.0.1:{own}"]
        cluster.callback(Relay(advertised, own, cut).listener.close)
    return cluster


def strand(cluster, fault, cut):
    leader = leader_of(cluster)
    follower = (leader + 1) % 3
    if fault == "Cut link":
        statuses = (cluster.call("maintenance/status", {}, cluster.urls[number]) for number in (leader, follower))
        cut.extend([int(status["header"]["member_id"]).to_bytes(8, "big") for status in statuses])
    else:
        options = ["-f", "-qq", "-e", "trace=fdatasync,fsync", "-e", "inject=fdatasync,fsync:delay_enter=60s"]
        tracer = Process(cluster.folder / "strace.log", "strace", *options, "-p", cluster.members[follower].process.pid)
        cluster.enter_context(tracer).start()
    return cluster.urls[follower]


def use_kubernetes(kubernetes, until_ms):
    """Creates and lists objects ten times a second, and returns the lines of a probe."""

    def call(kind, path, body=None):
        begin = now_ms()
        try:
            kubernetes.call(f"api/v1/{path}?timeout=2s", body)
        except FAILURES:
            return [kind, begin, now_ms(), "failed"]
        return [kind, begin, now_ms(), "ok"]

    calls = []
    with ThreadPoolExecutor(64) as pool:
        while now_ms() < until_ms:
            calls.append(pool.submit(call, "write", "namespaces/default/podtemplates", OBJECT))
            calls.append(pool.submit(call, "read", KINDS[len(calls) // 2 % len(KINDS)]))
            time.sleep(0.1)
    return [call.result() for call in calls]


def summarize(lines, struck_at):
    """Returns the percentages of failed writes and reads, and the number of watchers that have fallen silent."""
    window = range(struck_at + SETTLED_MS, struck_at + END_MS)
    figures = []
    for kind in ("write", "read"):
        results = [line[3] for line in lines if line[0] == kind and int(line[1]) in window]
        figures.append(100 * results.count("failed") / len(results))
    last_events = {line[1]: int(line[2]) for line in lines if line[0] == "event"}
    return *figures, sum(at < window.start for at in last_events.values()) if last_events else None


def measure_stranding(detcd, go_probe, java, programs, folder):
    print("\n| Fault | Flag | Client | Failed writes | Failed reads | Silent watchers |\n|---|---|---|---|---|---|")
    for number, (fault, flags) in enumerate(itertools.product(["Hung disk", "Cut link"], [[], [FLAG]])):
        cut = []
        with relayed(detcd, folder / f"stranded-{number}", flags, cut) as cluster:
            kubernetes = api_server(programs, cluster.folder, cluster.start())
            jetcd = ["java", "-XX:TieredStopAtLevel=1", "-classpath", f"{java}/classes:{java}/lib/*", "Probe"]
            commands = {"Go": [go_probe, "50ms"], "jetcd": jetcd}
            probes = {name: cluster.enter_context(Probe(*words, *cluster.urls)) for name, words in commands.items()}
            for probe in probes.values():
                wait_for("events", lambda probe=probe: sum(line[0] == "event" for line in probe.lines) > 60)
            stranded = strand(cluster, fault, cut)
            struck_at = now_ms()
            lines = {"kube-apiserver": use_kubernetes(kubernetes, struck_at + END_MS)}
            assert cluster.metric(stranded, "detcd_server_is_stranded") == 1
            for probe in probes.values():
                probe.finish()
        for name, seen in ({name: probe.lines for name, probe in probes.items()} | lines).items():
            writes, reads, silent = summarize(seen, struck_at)
            watchers = "" if silent is None else f"{silent} of 6"
            print(f"| {fault} | {'on' if flags else 'off'} | {name} | {writes:.0f} % | {reads:.0f} % | {watchers} |")
            assert name != "Go" or writes == reads == silent == 0


if __name__ == "__main__":
    detcd, etcd, go_probe, java, programs = arguments(sys.argv[1:6])
    with tempfile.TemporaryDirectory() as name:
        measure_kills(detcd, etcd, go_probe, Path(name), int(sys.argv[6]) if sys.argv[6:] else 10)
        measure_stranding(detcd, go_probe, java, programs, Path(name))
