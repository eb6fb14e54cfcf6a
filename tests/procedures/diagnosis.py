"""Lets other programs judge what a member says about itself (docs/server/monitoring.md).

    diagnosis.py DETCD ETCD TRACING_CLIENT DETCD_LOAD

Spans and metrics are compared with etcd's, profiles are read by `go tool pprof`, and the parts of the memory are
compared with real leaks.
"""

import contextlib
import json
import re
import resource
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from cluster import Cluster, Process, arguments, certificate, encode, free_ports, run, wait_for

STAGES = {"queue", "leader", "replication", "read-index", "apply", "read", "send"}
# etcd adds the address of its own listener.
OMITTED_ATTRIBUTES = {"server.address", "server.port"}
# They name a process, not a kind of event.
IDENTIFIERS = {"server_id", "Local", "Remote", "To", "From", "le"}
# etcd counts these entries, which no client has sent, as requests.
INTERNAL_REQUESTS = {"ClusterMemberAttrSet", "ClusterVersionSet"}
PROFILES = 20
PROFILE_MIB = 256


def trace(program, client, folder):
    """Returns the spans of one trace that the server has sent, each with the name of its parent."""
    collector = f"127.0.0.1:{free_ports(1)[0]}"
    flags = ["--enable-distributed-tracing", "--distributed-tracing-address", collector, "--bcrypt-cost=4"]
    flags += ["--distributed-tracing-instance-id", "one"]
    output = folder.with_suffix(".jsonl")

    def complete():
        spans = [json.loads(line) for line in output.read_text().splitlines()]
        ends = {span["name"] for span in spans if span["kind"] == "Server"}
        has_failed_read = any(span["attributes"].get("rev") == 1 for span in spans)
        ids = {span["id"] for span in spans} | {""}
        is_connected = all(span["parent"] in ids for span in spans)
        return spans if has_failed_read and is_connected and "etcdserverpb.Watch/Watch" in ends else None

    with Cluster(program, folder, 1, flags) as cluster, output.open("w") as file:
        cluster.start()
        with subprocess.Popen([client, collector, cluster.urls[0]], stdin=subprocess.PIPE, stdout=file):
            spans = wait_for("the whole trace", complete)
    assert "secret" not in output.read_text()
    assert len({span["trace"] for span in spans}) == 1, "a call without a context was sampled"
    by_id = {span["id"]: span for span in spans}
    own = [span for span in spans if span["resource"].get("service.name") == "etcd"]
    assert all(span["resource"]["service.instance.id"] == "one" for span in own)
    return [{**span, "parent": (by_id[span["parent"]]["kind"], by_id[span["parent"]]["name"])} for span in own]


def compare_spans(detcd, etcd, client, folder):
    def outline(spans):
        def attributes(span):
            return sorted(pair for pair in span["attributes"].items() if pair[0] not in OMITTED_ATTRIBUTES)

        kept = [span for span in spans if span["name"] not in STAGES]
        return {str((span["parent"], span["name"], span["kind"], span["status"], attributes(span))) for span in kept}

    ours = trace(detcd, client, folder / "traced-detcd")
    theirs = outline(trace(etcd, client, folder / "traced-etcd"))
    assert outline(ours) == theirs, "\n".join(sorted(outline(ours) ^ theirs))
    assert all(span["parent"] == ("Client", span["name"]) for span in ours if span["kind"] == "Server")
    assert {"replication", "apply"} <= {span["name"] for span in ours if span["parent"][1] == "put"}
    print(f"{len(theirs)} kinds of spans equal etcd's, and each call's is the child of the client's")


def scrape(cluster, url):
    with cluster.open(url, "/metrics") as response:
        samples = re.findall(r"(?m)^(\w+)(?:\{(.*)\})? (\S+)$", response.read().decode())
    return [(name, dict(re.findall(r'(\w+)="(.*?)"', labels)), float(value)) for name, labels, value in samples]


def exercised_series(program, folder, role):
    """Returns the label values that have counted something, and the names whose values have fractions."""
    with Cluster(program, folder, 3, ["--metrics=extensive", "--bcrypt-cost=4"]) as cluster:
        cluster.start()
        is_leader = role == "leader"
        url = next(url for url in cluster.urls if cluster.metric(url, "etcd_server_is_leader") == is_leader)
        member = cluster.call("maintenance/status", {}, url)["header"]["member_id"]
        key = {"key": encode("k")}
        for call, body in [
            ("kv/put", key),
            ("kv/range", key),
            ("kv/range", {**key, "revision": 99}),
            ("kv/txn", {"success": [{"request_put": key}]}),
            ("kv/txn", {"success": [{"request_range": key}]}),
            ("kv/deleterange", key),
            ("kv/compaction", {"revision": 2, "physical": True}),
            ("lease/grant", {"ID": 7, "TTL": 60}),
            ("lease/keepalive", {"ID": 7}),
            ("lease/timetolive", {"ID": 7}),
            ("lease/revoke", {"ID": 7}),
            ("lease/revoke", {"ID": 7}),
            ("maintenance/alarm", {"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": 1}),
            ("maintenance/alarm", {"action": "DEACTIVATE", "alarm": "NOSPACE", "memberID": 1}),
            ("maintenance/hashkv", {}),
            ("cluster/member/promote", {"ID": 1}),
            ("cluster/member/promote", {"ID": member}),
            ("auth/user/add", {"name": "u", "password": "p"}),
            ("auth/role/add", {"name": "r"}),
            ("auth/user/grant", {"user": "u", "role": "r"}),
        ]:
            with contextlib.suppress(OSError):
                cluster.call(call, body, url)
        for path in ["/livez", "/readyz", "/health"]:
            cluster.open(url, path).close()
        samples = [sample for sample in scrape(cluster, url) if not sample[0].endswith("_bucket")]
    series = {
        (name, tuple(sorted(pair for pair in labels.items() if pair[0] not in IDENTIFIERS)))
        for name, labels, value in samples
        if value and not name.endswith("_sum")
    }
    return series, {name for name, _, value in samples if value % 1}, {name for name, _, value in samples if value}


def compare_metrics(detcd, etcd, folder, role):
    ours, our_fractions, our_names = exercised_series(detcd, folder / f"detcd-{role}", role)
    theirs, their_fractions, _ = exercised_series(etcd, folder / f"etcd-{role}", role)
    internal = {(name, labels) for name, labels in theirs if INTERNAL_REQUESTS & set(dict(labels).values())}
    missing = sorted(series for series in theirs - ours - internal if series[0] in our_names)
    # Linux reports the time of its boot in whole seconds, so etcd's fraction is no more exact.
    whole = sorted(their_fractions & our_names - our_fractions - {"process_start_time_seconds"})
    assert not missing and not whole, f"labels that only etcd has: {missing}; without fractions: {whole}"
    print(f"{len(ours & theirs)} series of a {role} have etcd's label values and resolution")


def profile_under_load(detcd, load, folder):
    with Cluster(detcd, folder / "profiled", 3, ["--enable-pprof"]) as cluster:
        cluster.start()
        url = next(url for url in cluster.urls if cluster.metric(url, "etcd_server_is_leader"))
        elections = cluster.metric(url, "etcd_server_leader_changes_seen_total")
        command = [load, "--endpoints", ",".join(cluster.urls), "--clients", "64", "--seconds", "600"]
        with Process(folder / "load.log", *command).start() as loader:
            for number in range(PROFILES):
                with cluster.open(url, "/debug/pprof/profile?seconds=1", timeout=60) as response:
                    (folder / f"{number}.pprof").write_bytes(response.read())
            assert loader.process.poll() is None
            for member in cluster.urls:
                with cluster.open(member, "/metrics") as response:
                    counts = re.findall(
                        r'grpc_server_handled_total\{grpc_code="(\w+)".* [1-9]', response.read().decode()
                    )
                assert set(counts) == {"OK"}, counts
        assert cluster.metric(url, "etcd_server_leader_changes_seen_total") == elections
        with cluster.open(url, "/debug/pprof/heap") as response:
            (folder / "heap").write_bytes(response.read())
    assert "store" in run("go", "tool", "pprof", "-top", "-nodefraction=0", folder / "heap")
    stacks = run("go", "tool", "pprof", "-traces", *folder.glob("*.pprof")).split("-+-")[1:-1]
    whole = [stack for stack in stacks if "thread_start" in stack or "lang_start" in stack]
    assert len(whole) >= 0.95 * len(stacks) and any("Node>::step" in stack for stack in whole)
    print(f"{PROFILES} profiles under load caused no error or election; {len(whole)} of {len(stacks)} stacks are whole")


def profile_memory(detcd, folder):
    def kilobytes(field):
        return int(
            re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{cluster.members[0].process.pid}/status").read_text())[1]
        )

    with Cluster(detcd, folder / "profile-memory", 1, ["--enable-pprof"]) as cluster:
        cluster.start()
        before = kilobytes("VmRSS")
        for _ in range(3):
            with cluster.open(cluster.urls[0], "/debug/pprof/profile?seconds=2", timeout=60) as response:
                for _ in range(500):
                    cluster.call("kv/put", {"key": encode("k")}, cluster.urls[0])
                response.read()
        peak = (kilobytes("VmHWM") - before) >> 10
        assert peak <= PROFILE_MIB, f"a profile takes {peak} MiB"
        print(f"a profile takes {peak} MiB, and {(kilobytes('VmRSS') - before) >> 10} MiB stay")


def connect(cluster):
    connection = socket.create_connection(("127.0.0.1", cluster.ports[0]))
    return cluster.context.wrap_socket(connection, server_hostname="127.0.0.1") if cluster.context else connection


def frame(kind, flags, stream, payload):
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


class Grpc:
    """An HTTP/2 connection with as much of gRPC as a leak needs."""

    def __init__(self, cluster):
        self.socket = connect(cluster)
        self.reader = self.socket.makefile("rb")
        self.stream = -1
        most = (2**31 - 1).to_bytes(4, "big")
        windows = frame(4, 0, 0, b"\0\4" + most) + frame(8, 0, 0, (2**30).to_bytes(4, "big"))
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + windows)

    def call(self, method, messages, is_unary):
        """Returns the frames of a call."""
        self.stream += 2
        path = f"/etcdserverpb.{method}"
        fields = {":method": "POST", ":scheme": "http", ":path": path, "content-type": "application/grpc"}
        head = b"".join(b"\0%c%s%c%s" % (len(k), k.encode(), len(v), v.encode()) for k, v in fields.items())
        data = [frame(0, is_unary, self.stream, b"\0" + len(it).to_bytes(4, "big") + it) for it in messages]
        return frame(1, 4, self.stream, head) + b"".join(data)

    def exchange(self, frames, responses):
        self.socket.sendall(frames)
        while responses:
            head = self.reader.read(9)
            payload = self.reader.read(int.from_bytes(head[:3], "big"))
            responses -= head[3] == 0 and bool(payload)


def watch_request(number):
    key = f"/registry/pods/default/pod-{number}".encode()
    create = b"\n%c%s" % (len(key), key)
    return b"\n%c%s" % (len(create), create)


def leak_watchers(cluster, each):
    client = Grpc(cluster)
    for batch in range(200 if each > 1 else 40):
        calls = [[watch_request((batch, call, it)) for it in range(each)] for call in range(500 // each)]
        client.exchange(b"".join(client.call("Watch/Watch", call, False) for call in calls), 500)
    return client


def leak_leases(cluster):
    client = Grpc(cluster)
    for _ in range(1_000):
        client.exchange(b"".join(client.call("Lease/LeaseGrant", [b"\x08\xff\x7f"], True) for _ in range(200)), 200)


def leak_connections(cluster):
    clients = [Grpc(cluster) for _ in range(3_000)]
    for client in clients:
        client.exchange(client.call("KV/Range", [b"\n\1k"], True), 1)
    return clients


def explain_leak(detcd, folder, name, leak, tls=None):
    def memory():
        samples = scrape(cluster, cluster.urls[0])
        return [sum(it[2] for it in samples if it[0] == f"detcd_memory_{kind}_bytes") for kind in ("used", "part")]

    def share():
        used, parts = (after - before for after, before in zip(memory(), start))
        if not 0.8 * used <= parts <= 1.25 * used or used < 1e7:
            raise ValueError(f"the parts have {parts / 1e6:.0f} of {used / 1e6:.0f} MB")
        return f"{name}: the parts explain {parts / 1e6:.0f} of {used / 1e6:.0f} MB"

    with Cluster(detcd, folder / name, 1, tls=tls) as cluster:
        cluster.start()
        start = wait_for("a measurement", lambda: memory()[0] and memory())
        _held = leak(cluster)
        print(wait_for(f"the leak of {name} is explained", share))


def main():
    detcd, etcd, client, load = arguments(sys.argv[1:])
    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        compare_spans(detcd, etcd, client, folder)
        for role in ["leader", "follower"]:
            compare_metrics(detcd, etcd, folder, role)
        profile_under_load(detcd, load, folder)
        profile_memory(detcd, folder)
        explain_leak(detcd, folder, "watchers", lambda cluster: leak_watchers(cluster, 500))
        explain_leak(detcd, folder, "watch-streams", lambda cluster: leak_watchers(cluster, 1))
        explain_leak(detcd, folder, "leases", leak_leases)
        explain_leak(detcd, folder, "connections", leak_connections)
        explain_leak(detcd, folder, "tls-connections", leak_connections, certificate(folder / "pki"))


if __name__ == "__main__":
    main()
