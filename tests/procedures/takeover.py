"""Measures a standby of three etcd members with TLS, users and a learner, and takes over under a kube-apiserver:

    python3 -B tests/procedures/takeover.py DETCD DETCD_LOAD ETCD ETCDCTL ETCDUTL KUBERNETES_DIR [MEGABYTES]

It fails if a write or an event is lost, if the kube-apiserver lists again, or if the first write comes 2 s after
the fence. It then goes back to etcd. The lag, the source's CPU time and the stalls of the hashes are only printed,
because they depend on the machine. With `TAKEOVER_ONLY=1`, it measures neither the lag nor the CPU time.
"""

import itertools
import json
import os
import re
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

import cluster as clusters
from cluster import Background, Cluster, arguments, certificate, encode, free_ports, run, wait_for
from kubernetes import api_server

WRITES_PER_S = 3000
LOAD_S = 10
PAUSE_MAX_S = 2
MEASURES_COSTS = not os.environ.get("TAKEOVER_ONLY")
MAPS = "api/v1/namespaces/default/configmaps"
QUOTA = ["--quota-backend-bytes", 4 << 30]


class Setup:
    """The programs, and the certificates that all clusters and clients share."""

    def __init__(self, programs, folder):
        self.detcd, self.load, self.etcd, self.etcdctl, self.etcdutl, self.kubernetes = programs
        self.folder = folder
        self.tls = certificate(folder / "tls")
        self.tls_flags = [f"--{name}={file}" for name, file in zip(("cacert", "cert", "key"), self.tls)]

    def standby_of(self, source, name):
        flags = [*QUOTA, "--standby-of", ",".join(source.urls), "--standby-user=root:r"]
        flags += [flag.replace("--", "--standby-") for flag in self.tls_flags]
        standby = Cluster(self.detcd, self.folder / name, len(source.urls), flags, self.tls)
        for member, url in zip(standby.members, source.urls):
            member.command += ["--takeover-listen-urls", url]
        return standby

    def client_flags(self, cluster):
        return [*self.tls_flags, "--endpoints", ",".join(cluster.urls)]

    def run_load(self, cluster, phase):
        shape = ["--objects=10000", "--value-bytes=256", "--rate", WRITES_PER_S, "--seconds", LOAD_S]
        return json.loads(run(self.load, "kube", phase, *self.client_flags(cluster), *shape, "--json"))["cluster"][0]


def revision(cluster, url):
    return cluster.metric(url, "etcd_debugging_mvcc_current_revision")


def cpu_per_write(setup, source, standby=None):
    """Runs the load. Returns the source's CPU seconds for each write, the rate, and the samples of the lag."""

    def totals():
        cpu_s = sum(source.metric(url, "process_cpu_seconds_total") for url in source.urls)
        return cpu_s, revision(source, source.urls[0])

    lags = []

    def sample(_):
        time.sleep(0.1)
        written = source.call("kv/put", {"key": encode("lag")})["header"]["revision"]
        begin = time.monotonic()
        read = {"key": encode("lag"), "serializable": True}
        while standby and int(standby.call("kv/range", read)["header"]["revision"]) < int(written):
            time.sleep(0.002)
        lags.append(time.monotonic() - begin)

    before = totals()
    with Background(sample):
        report = setup.run_load(source, "steady")
    cpu_s, writes = (after - earlier for after, earlier in zip(totals(), before))
    return cpu_s / writes, report["writes"] / report["seconds"], lags


def measure_costs(setup, source):
    """Runs the load with and without a standby, in turns."""
    alone, followed, rates, lags = [], [], [], []
    setup.run_load(source, "fill")
    for number in range(3):
        alone.append(cpu_per_write(setup, source)[0])
        with setup.standby_of(source, f"measured-{len(source.urls)}-{number}") as standby:
            standby.start()
            wait_for("equal hashes", lambda: standby.metric(standby.urls[0], "detcd_standby_equal_revision"))
            cpu_s, rate, samples = cpu_per_write(setup, source, standby)
        followed.append(cpu_s)
        rates.append(rate)
        lags += samples
    p50, p99 = (1000 * statistics.quantiles(lags, n=100)[at] for at in (49, 98))
    rate = statistics.median(rates)
    print(f"{len(source.urls)} member(s) of each:")
    print(f"at {rate:.0f} writes/s, the lag is {p50:.0f} ms (p99 {p99:.0f}, most {1000 * max(lags):.0f})")
    alone_us, followed_us = (1e6 * statistics.median(each) for each in (alone, followed))
    print(f"the source takes {followed_us:.0f} instead of {alone_us:.0f} µs of CPU time for each write", flush=True)


class Workload:
    """Creates config maps through the kube-apiserver, and watches them on one connection."""

    def __init__(self, kubernetes):
        self.kubernetes = kubernetes
        self.acknowledged = {}
        self.events = []
        version = kubernetes.call(MAPS)["metadata"]["resourceVersion"]
        self.watcher = threading.Thread(target=self.watch, args=[version], daemon=True)
        self.watcher.start()

    def open(self, path):
        request = urllib.request.Request(f"{self.kubernetes.url}/{path}", headers={"Authorization": "Bearer admin"})
        return urllib.request.urlopen(request, context=self.kubernetes.context)

    def watch(self, version):
        with self.open(f"{MAPS}?watch=1&resourceVersion={version}") as lines:
            try:
                self.events.extend(json.loads(line)["object"]["metadata"].get("name") for line in lines)
            except OSError:
                pass

    def step(self, number):
        self.kubernetes.call(MAPS, {"metadata": {"name": f"map-{number}"}})
        self.acknowledged[f"map-{number}"] = time.monotonic()
        time.sleep(0.01)

    def advance(self):
        count = len(self.acknowledged) + 50
        wait_for("acknowledged writes", lambda: len(self.acknowledged) >= count)

    def lists(self):
        with self.open("metrics") as response:
            counts = re.findall(r"(?m)^apiserver_watch_cache_initializations_total\S* (\d+)", response.read().decode())
        assert counts
        return sum(map(int, counts))

    def across(self, name, move):
        """Calls `move` under the writer, and checks that nothing is lost. Returns the longest pause of the writes that
        end after the time which `move` returns."""
        self.advance()
        first = len(self.acknowledged) - 1
        lists = self.lists()
        began = move() or 0
        self.advance()
        acknowledged = dict(self.acknowledged)
        times = list(acknowledged.values())[first:]
        pauses = [(later > began, later - earlier) for earlier, later in itertools.pairwise(times)]
        pause = max(length for is_later, length in pauses if is_later)
        if before := [length for is_later, length in pauses if not is_later]:
            print(f"{name}: before the fence, the hashes paused writes for up to {max(before):.2f} s")
        wait_for("all events", lambda: acknowledged.keys() <= set(self.events))
        assert self.watcher.is_alive() and len(set(self.events)) == len(self.events)
        assert acknowledged.keys() <= {item["metadata"]["name"] for item in self.kubernetes.call(MAPS)["items"]}
        assert self.lists() == lists, "the kube-apiserver has listed again"
        print(
            f"{name}: writes paused for {pause:.2f} s; none of {len(acknowledged)} writes or events is lost", flush=True
        )
        return pause


def go_back(setup, source, standby):
    backup = setup.folder / "back.db"
    run(setup.detcd, "migrate", *setup.client_flags(standby), "--user=root:r", "--save", backup)
    for member in standby.members:
        member.process.send_signal(signal.SIGKILL)
    for number, founding in enumerate(source.founding):
        os.rename(source.folder / f"m{number}.detcd", source.folder / f"m{number}.before")
        run(setup.etcdutl, "snapshot", "restore", backup, *founding, "--initial-cluster-token=back")
    source.start()


def check_open_standby_refuses(setup, source):
    """A standby without TLS must not serve the keys of a source that only certificates protect."""
    flags = ["--standby-of", source.urls[0], *(flag.replace("--", "--standby-") for flag in setup.tls_flags)]
    with Cluster(setup.detcd, setup.folder / "open", 1, flags) as standby:
        said = run(*standby.members[0].command, succeeds=False)
    assert "would serve its keys without a certificate" in said, said


def add_learner(setup, source):
    ports = free_ports(2)
    learner = source.enter_context(Cluster(setup.etcd, setup.folder / "learner", 1, QUOTA, setup.tls, ports))
    add = [setup.etcdctl, *setup.client_flags(source), "member", "add", "learner", "--learner"]
    add.append(f"--peer-urls=http://127.0.0.1:{ports[1]}")
    # etcd refuses until its members have been connected for some seconds.
    added = wait_for("the addition", lambda: subprocess.run(add, capture_output=True, text=True, check=False).stdout)
    members = re.search(r'ETCD_INITIAL_CLUSTER="(.*)"', added)[1]
    learner.members[0].command += ["--name=learner", f"--initial-cluster={members}", "--initial-cluster-state=existing"]
    return learner.start()


def take_over(command):
    """Runs the takeover, and returns when it has raised the fence."""
    fenced_at = None
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen([str(word) for word in command], **output) as process:
        for line in process.stdout:
            fenced_at = time.monotonic() if line.startswith("fencing") else fenced_at
            print(f"{time.monotonic() - fenced_at:5.2f} s" if fenced_at else " " * 7, line, end="", flush=True)
    assert process.returncode == 0 and fenced_at
    return fenced_at


def write_megabyte(source, number):
    puts = [{"key": encode(f"/filler/{number}/{n}"), "value": encode(os.urandom(50_000).hex())} for n in range(10)]
    return source.call("kv/txn", {"success": [{"request_put": put} for put in puts]})


def main(setup, megabytes):
    clusters.TIMEOUT_S += megabytes // 5
    # Six members may not reach the rate on a small machine.
    if MEASURES_COSTS:
        with Cluster(setup.etcd, setup.folder / "sole", 1, QUOTA, setup.tls) as source:
            measure_costs(setup, source.start())
    with Cluster(setup.etcd, setup.folder / "etcd", flags=QUOTA, tls=setup.tls) as source:
        source.start()
        if MEASURES_COSTS:
            measure_costs(setup, source)
        check_open_standby_refuses(setup, source)
        learner = add_learner(setup, source)
        etcdctl = [setup.etcdctl, *setup.client_flags(source), "--command-timeout=60s"]
        for number in range(megabytes):
            wait_for("a transaction", lambda number=number: write_megabyte(source, number))
        # The kube-apiserver is the user that its certificate names.
        for words in ("user add root:r", "user add client --no-password", "user grant-role client root", "auth enable"):
            run(*etcdctl, *words.split())
        ca, cert, key = certificate_of_client(setup)
        flags = {"etcd-cafile": ca, "etcd-certfile": cert, "etcd-keyfile": key}
        workload = Workload(api_server(setup.kubernetes, setup.folder / "kubernetes", source, flags))
        with Background(workload.step), setup.standby_of(source, "standby") as standby:
            begin = time.monotonic()
            standby.start()
            wait_for("equal hashes", lambda: standby.metric(standby.urls[0], "detcd_standby_equal_revision"))
            print(f"the seed of {megabytes} MB and its comparison took {time.monotonic() - begin:.0f} s", flush=True)
            takeover = [setup.detcd, "takeover", *setup.client_flags(standby), "--user=root:r"]
            wait_for("the conditions", lambda: subprocess.run([*takeover, "--dry-run"], check=False).returncode == 0)
            pids = " ".join(str(member.process.pid) for member in source.members + learner.members)
            stop = f"kill {pids}; sleep 0.1; kill -9 {pids} || true"
            pause = workload.across("takeover", lambda: take_over([*takeover, "--stop-command", stop]))
            workload.across("going back", lambda: go_back(setup, source, standby))
            assert pause < PAUSE_MAX_S


def certificate_of_client(setup):
    folder = setup.folder / "kubernetes"
    folder.mkdir()
    ca = setup.tls[0]
    cert, key = folder / "client.crt", folder / "client.key"
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-days", 2]
    leaf = ["-subj", "/CN=client", "-addext", "basicConstraints=CA:FALSE"]
    run(*new, *leaf, "-CA", ca, "-CAkey", ca.with_suffix(".key"), "-keyout", key, "-out", cert)
    return ca, cert, key


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(Setup(arguments(sys.argv[1:7]), Path(temporary)), int(sys.argv[7]) if sys.argv[7:] else 50)
