"""Measures what real clients see of a follower that cannot serve, on detcd and on etcd:

    stranding.py DETCD ETCD GO_PROBE JAVA_DIR KUBERNETES_DIR PATRONI_DIR...

Each client runs twice: with only that follower as its endpoint, and with all three members. A PATRONI_DIR has one
release of Patroni. Prints the table of docs/server/failover.md, and fails if a client does worse than on etcd.
"""

import contextlib
import itertools
import json
import socket
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from cluster import FAILURES, Background, Cluster, Process, arguments, encode, free_ports, wait_for
from failover import Probe, leader_of, now_ms
from kubernetes import api_server

FLAG = "--disconnect-when-stranded"
# The clients are observed for this long after a fault.
AFTERWARDS_MS = 4_000
# The differences between two runs of the same server.
NOISE_PERCENT = 10
NOISE_S = 2
KINDS = ["configmaps", "secrets", "services", "serviceaccounts", "pods", "namespaces", "nodes", "endpoints"]
POD = {"spec": {"containers": [{"name": "a", "image": "none"}]}}
OBJECT = {"metadata": {"generateName": "probe-"}, "template": POD}


class Clients(NamedTuple):
    go_probe: Path
    java: Path
    kubernetes: Path
    patronis: list[Path]


class Seen(NamedTuple):
    """The share of the time in which calls failed, and the longest silence of a watcher, if there is one."""

    failed_percent: float
    silence_s: float | None

    def __str__(self):
        return f"{self.failed_percent:.0f} %" + ("" if self.silence_s is None else f", {self.silence_s:.0f} s")

    def is_worse_than(self, other):
        is_silent = self.silence_s is not None and self.silence_s > other.silence_s + NOISE_S
        return is_silent or self.failed_percent > other.failed_percent + NOISE_PERCENT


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


def relayed(program, folder, flags, cut):
    ports = free_ports(9)
    cluster = Cluster(program, folder, 3, flags, ports=ports[:6])
    for member, advertised, own in zip(cluster.members, ports[3:6], ports[6:]):
        member.command += ["--listen-peer-urls", f"http://127.0.0.1:{own}"]
        cluster.callback(Relay(advertised, own, cut).listener.close)
    return cluster


@contextlib.contextmanager
def cut_link(cluster, leader, follower, cut):
    statuses = (cluster.call("maintenance/status", {}, cluster.urls[number]) for number in (leader, follower))
    cut.extend([int(status["header"]["member_id"]).to_bytes(8, "big") for status in statuses])
    yield


@contextlib.contextmanager
def hung_disk(cluster, _leader, follower, _cut):
    options = ["-f", "-qq", "-e", "trace=fdatasync,fsync", "-e", "inject=fdatasync,fsync:delay_enter=600s"]
    with Process(
        cluster.folder / "strace.log", "strace", *options, "-p", cluster.members[follower].process.pid
    ) as tracer:
        tracer.start()
        yield


def use_kubernetes(kubernetes, until_ms):
    """Creates and lists objects five times a second, and returns the lines of a probe."""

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
            time.sleep(0.2)
    return [call.result() for call in calls]


def summarize(lines, begin, end):
    shares = []
    for kind in ("write", "read"):
        calls = sorted((int(line[1]), line[3]) for line in lines if line[0] == kind)
        spans = itertools.pairwise([*calls, (end, "")])
        failed_ms = sum(
            max(0, min(until, end) - max(at, begin)) for (at, result), (until, _) in spans if result != "ok"
        )
        shares += [100 * failed_ms / (end - begin)] if calls else []
    silences = []
    for watcher in {line[1] for line in lines if line[0] == "event"}:
        times = [int(line[2]) for line in lines if line[:2] == ["event", watcher] and begin < int(line[2]) < end]
        silences += [(after - before) / 1000 for before, after in itertools.pairwise([begin, *times, end])]
    return Seen(sum(shares) / len(shares), max(silences, default=None))


def start_clients(cluster, clients, follower):
    """Returns the probes and the kube-apiservers, by their name and number of endpoints, and Patroni's scopes."""
    probes, api_servers, scopes = {}, {}, []
    for urls in ([cluster.urls[follower]], cluster.urls[follower:] + cluster.urls[:follower]):
        folder = cluster.folder / f"kubernetes-{len(urls)}"
        folder.mkdir()
        flags = {"etcd-servers": ",".join(urls), "etcd-prefix": f"/{folder.name}"}
        api_servers["kube-apiserver", len(urls)] = api_server(clients.kubernetes, folder, cluster, flags)
        classes = f"{clients.java}/classes:{clients.java}/lib/*"
        commands = {
            "Go client": [clients.go_probe, "100ms"],
            "jetcd": ["java", "-XX:TieredStopAtLevel=1", "-classpath", classes, "Probe"],
        }
        for patroni in clients.patronis:
            scopes.append(f"{patroni.name}-{len(urls)}")
            script = Path(__file__).with_name("patroni_probe.py")
            commands[patroni.name] = ["env", f"PYTHONPATH={patroni}", sys.executable, "-B", script, scopes[-1]]
        probes |= {(name, len(urls)): cluster.enter_context(Probe(*words, *urls)) for name, words in commands.items()}
    return probes, api_servers, scopes


def measure(program, flags, fault, seconds, clients):
    """Returns what each client has seen."""
    cut = []
    with tempfile.TemporaryDirectory() as name, relayed(program, Path(name), flags, cut) as cluster:
        leader = leader_of(cluster.start())
        follower = (leader + 1) % 3
        probes, api_servers, scopes = start_clients(cluster, clients, follower)

        def configure(number):
            for scope in scopes:
                put = {"key": encode(f"/service/{scope}/config"), "value": encode(json.dumps({"number": number}))}
                cluster.call("kv/put", put, cluster.urls[leader])
            time.sleep(0.3)

        with Background(configure), ThreadPoolExecutor() as pool:
            for probe in probes.values():
                wait_for("events", lambda probe=probe: sum(line[0] == "event" for line in probe.lines) > 10)
            assert leader_of(cluster) == leader
            begin = now_ms()
            end = begin + 1000 * seconds + AFTERWARDS_MS
            uses = {client: pool.submit(use_kubernetes, server, end) for client, server in api_servers.items()}
            with fault(cluster, leader, follower, cut):
                time.sleep(seconds)
            lines = {client: use.result() for client, use in uses.items()}
            list(pool.map(Probe.finish, probes.values()))
    lines |= {client: probe.lines for client, probe in probes.items()}
    return {client: summarize(seen, begin, end) for client, seen in lines.items()}


if __name__ == "__main__":
    detcd, etcd, go_probe, java, kubernetes_dir, *patronis = arguments(sys.argv[1:])
    runs = {
        "4 s": (detcd, [], hung_disk, 4),
        "etcd, 4 s": (etcd, [], hung_disk, 4),
        "60 s": (detcd, [], hung_disk, 60),
        "etcd, 60 s": (etcd, [], hung_disk, 60),
        "60 s, with the flag": (detcd, [FLAG], hung_disk, 60),
        "Cut link": (detcd, [], cut_link, 20),
    }
    columns = {name: measure(*run, Clients(go_probe, java, kubernetes_dir, patronis)) for name, run in runs.items()}
    print(f"| Client | Endpoints | {' | '.join(columns)} |\n|---|---|{'---|' * len(columns)}")
    for row in sorted(columns["4 s"], key=lambda row: (-row[1], row[0])):
        print(f"| {row[0]} | {row[1]} | {' | '.join(str(column[row]) for column in columns.values())} |")
    for stall in ("4 s", "60 s"):
        worse = [row for row, seen in columns[stall].items() if seen.is_worse_than(columns[f"etcd, {stall}"][row])]
        assert not worse, f"a stall of {stall} is worse than on etcd for {worse}"
    for name in ("60 s", "60 s, with the flag", "Cut link"):
        assert not columns[name]["Go client", 3].is_worse_than(Seen(NOISE_PERCENT, 4))
