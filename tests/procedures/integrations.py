"""Replays what k0s, RKE2, Talos and etcd-operator do with etcd, and forms a cluster by discovery through a real etcd:

    python3 tests/procedures/integrations.py DETCD ETCD_DIR

The steps and flags were read from those tools' sources; docs/server/integrations.md has the versions.
"""

import contextlib
import json
import shutil
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

from cluster import TIMEOUT_S, Background, Cluster, Process, arguments, certificate, encode, free_ports, run, wait_for

COPY = "--snap-db-interval=200ms"


class Node:
    """A member with TLS on all ports, as distributions run it."""

    def __init__(self, tools, name):
        self.tools, self.name, self.dir = tools, name, tools.folder / name
        self.client, self.peer, self.http = (f"https://127.0.0.1:{port}" for port in free_ports(3))
        self.database, self.process = self.dir / "member/snap/db", None
        ca, cert, key = tools.tls
        self.security = {
            "client-cert-auth": True,
            "trusted-ca-file": str(ca),
            "cert-file": str(cert),
            "key-file": str(key),
        }
        self.urls = {"name": name, "data-dir": str(self.dir), "listen-peer-urls": self.peer}
        self.urls |= {"listen-client-urls": self.client, "advertise-client-urls": self.client}
        self.founding = [f"--name={name}", f"--data-dir={self.dir}", f"--initial-advertise-peer-urls={self.peer}"]

    def flags(self):
        settings = self.urls | self.security | {f"peer-{name}": value for name, value in self.security.items()}
        return [f"--{name}={value}" for name, value in settings.items()] + self.founding

    def launch(self, *flags):
        process = Process(self.tools.folder / f"{self.name}.log", self.tools.detcd, *flags)
        self.process = self.tools.enter_context(process).start()

    def start(self, *flags):
        self.launch(*self.flags(), *flags)

    def ctl(self, *words):
        ca, cert, key = self.tools.tls
        command = [
            self.tools.etcd / "etcdctl",
            "--endpoints",
            self.client,
            "--cacert",
            ca,
            "--cert",
            cert,
            "--key",
            key,
        ]

        def attempt():
            done = subprocess.run([*command, *words], capture_output=True, text=True, check=False)
            return done.returncode == 0 and [done.stdout]

        return wait_for(f"{self.name}: {words}", attempt)[0]

    def value(self, key):
        return self.ctl("get", key, "--print-value-only").strip()

    def join(self, through, *flags):
        """Adds this member as a learner, starts it, and promotes it."""
        added = json.loads(through.ctl("member", "add", self.name, "--learner", "--peer-urls", self.peer, "-w", "json"))
        listed = ",".join(f"{it.get('name', self.name)}={it['peerURLs'][0]}" for it in added["members"])
        self.start(f"--initial-cluster={listed}", "--initial-cluster-state=existing", *flags)
        through.ctl("member", "promote", f"{added['member']['ID']:x}")

    def restore(self, file, *flags):
        shutil.rmtree(self.dir, ignore_errors=True)
        listed = f"--initial-cluster={self.name}={self.peer}"
        run(self.tools.etcd / "etcdutl", "snapshot", "restore", file, *self.founding, listed, *flags)


class Tools(contextlib.ExitStack):
    def __init__(self, detcd, etcd, folder):
        super().__init__()
        self.detcd, self.etcd, self.folder, self.tls = detcd, etcd, folder, certificate(folder / "tls")


def k0s(tools):
    key, public = tools.folder / "jwt.key", tools.folder / "jwt.pub"
    run("openssl", "genrsa", "-out", key, 2048)
    run("openssl", "rsa", "-in", key, "-pubout", "-out", public)
    flags = [COPY, "--tls-min-version=TLS1.2", "--log-level=info", "--enable-pprof=false"]
    flags.append(f"--auth-token=jwt,pub-key={public},priv-key={key},sign-method=RS512,ttl=10m")
    first, second = Node(tools, "first"), Node(tools, "second")
    first.start(*flags)
    first.ctl("put", "health", "k0s")
    second.join(first, *flags)
    # Without this file, it would ask to be added again. With it, it passes no initial cluster.
    wait_for("the sign that it has joined", second.database.is_file)
    second.process.kill()
    assert second.database.is_file()
    second.start(*flags)
    assert second.value("health") == "k0s"
    second.ctl("snapshot", "save", tools.folder / "backup.db")
    own = json.loads(second.ctl("endpoint", "status", "-w", "json"))[0]["Status"]["header"]["member_id"]
    second.ctl("member", "remove", f"{own:x}")
    assert second.process.process.wait(30) == 0
    first.process.stop()
    first.restore(tools.folder / "backup.db")
    first.start(*flags)
    assert first.value("health") == "k0s"


def rke2(tools):
    node, (metrics,) = Node(tools, "server-1a2b3c4d"), free_ports(1)
    config = node.urls | {
        "client-transport-security": node.security,
        "peer-transport-security": node.security,
        "initial-advertise-peer-urls": node.peer,
        "initial-cluster": f"{node.name}={node.peer}",
        "initial-cluster-state": "new",
        "listen-metrics-urls": f"http://127.0.0.1:{metrics}",
        "listen-client-http-urls": node.http,
        "snapshot-count": 10000,
        "heartbeat-interval": 500,
        "election-timeout": 5000,
        "logger": "zap",
        "log-outputs": ["stderr"],
        "experimental-initial-corrupt-check": True,
        "experimental-watch-progress-notify-interval": 5 * 10**9,
        "snap-db-interval": "1h",
    }

    def start(more):
        node.dir.mkdir(exist_ok=True)
        (node.dir / "name").write_text(node.name)
        (node.dir / "config").write_text(json.dumps(config | more))
        node.launch(f"--config-file={node.dir / 'config'}")
        for words in ("endpoint status", "defrag", "alarm list", "member list"):
            node.ctl(*words.split())
        urllib.request.urlopen(f"http://127.0.0.1:{metrics}/health?serializable=true", timeout=TIMEOUT_S).close()

    def bootstrap_keys():
        assert (node.dir / "member/wal").is_dir()
        return run(tools.etcd / "readdb", shutil.copy(node.database, tools.folder / "etcd-tmp"), "/bootstrap")

    start({})
    node.ctl("put", "leased", "", "--lease", node.ctl("lease", "grant", "600").split()[1])
    node.ctl("put", "/bootstrap/abc", "certificates")
    node.ctl("snapshot", "save", tools.folder / "backup.db")
    node.process.stop()
    assert bootstrap_keys() == "/bootstrap/abc=certificates\n"
    start({})
    node.process.kill()
    assert bootstrap_keys() == "/bootstrap/abc=certificates\n"
    node.restore(tools.folder / "backup.db")
    start({"force-new-cluster": True, "name": "server-new"})
    wait_for("the new name", lambda: ", server-new, " in node.ctl("member", "list"))
    assert node.value("/bootstrap/abc") == "certificates"


def talos(tools):
    nodes = [Node(tools, name) for name in ("first", "second")]
    flags = [COPY, "--auto-tls=false", "--peer-auto-tls=false", "--tls-min-version=TLS1.3"]
    flags += ["--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true", "--watch-progress-notify-interval=5s"]
    nodes[0].start(*flags, f"--listen-client-http-urls={nodes[0].http}")
    nodes[0].ctl("put", "health", "talos")
    nodes[1].join(nodes[0], *flags, f"--listen-client-http-urls={nodes[1].http}")
    # Its recovery without a quorum copies the file from a running member.
    nodes[0].process.kill()
    copy = tools.folder / "copy.db"
    wait_for("the copy", lambda: nodes[1].database.exists())
    wait_for("a current copy", lambda: run(tools.etcd / "readdb", shutil.copy(nodes[1].database, copy), "health"))
    nodes[1].process.kill()
    nodes[1].restore(shutil.copy(nodes[1].database, copy), "--skip-hash-check")
    nodes[1].start(*flags)
    assert nodes[1].value("health") == "talos"


def etcd_operator(tools):
    nodes = [Node(tools, f"cluster-{number}") for number in range(3)]
    nodes[0].start(f"--initial-cluster={nodes[0].name}={nodes[0].peer}", "--initial-cluster-state=new")
    for node in nodes[1:]:
        node.join(nodes[0])
        node.ctl("get", "health", "--consistency=s")
        assert not json.loads(node.ctl("endpoint", "status", "-w", "json"))[0]["Status"].get("errors")
    last = next(line for line in nodes[0].ctl("member", "list").splitlines() if nodes[2].name in line)
    nodes[0].ctl("member", "remove", last.split(",")[0])
    assert len(nodes[0].ctl("member", "list").splitlines()) == 2


def copies_under_load(tools):
    """Copies of the database restore in a real etcd, which refuses the directory itself."""
    acknowledged, cluster = [], tools.enter_context(Cluster(tools.detcd, tools.folder / "detcd", 1, [COPY])).start()
    data = tools.folder / "detcd/m0.detcd"

    def write(number):
        cluster.call("kv/put", {"key": encode(f"{number:06}"), "value": encode("x" * 5000)})
        acknowledged.append(encode(f"{number:06}"))

    def restored_keys(name):
        with Cluster(tools.etcd / "etcd", tools.folder / name, 1) as etcd:
            copy = shutil.copy(data / "member/snap/db", etcd.folder)
            run(tools.etcd / "etcdutl", "snapshot", "restore", copy, "--skip-hash-check", *etcd.founding[0])
            return list(etcd.start().all_keys()[0])

    with Background(write):
        for number in range(5):
            wait_for("writes", lambda number=number: len(acknowledged) > 200 * (number + 1))
            keys = restored_keys(f"copy-{number}")
            assert keys and keys == acknowledged[: len(keys)]
    cluster.stop()
    assert restored_keys("stopped") == acknowledged
    before = (data / "member/snap/db").read_bytes()
    assert "invalid datadir" in run(tools.etcd / "etcd", *cluster.members[0].command[1:-1], succeeds=False)
    assert (data / "member/snap/db").read_bytes() == before and list(cluster.start().all_keys()[0]) == acknowledged


def discovery(tools):
    ca, cert, key = tools.tls
    service = tools.enter_context(Cluster(tools.etcd / "etcd", tools.folder / "etcd", 1, tls=tools.tls)).start()
    service.call("kv/put", {"key": encode("/_etcd/registry/token/_config/size"), "value": encode("3")})
    service.call("auth/user/add", {"name": "root", "password": "r"})
    service.call("auth/user/grant", {"user": "root", "role": "root"})
    service.call("auth/enable", {})
    flags = ["--discovery-token=token", f"--discovery-endpoints={service.urls[0]}", "--discovery-user=root"]
    flags.append("--discovery-password=r")
    flags += [f"--discovery-cacert={ca}", f"--discovery-cert={cert}", f"--discovery-key={key}"]
    *nodes, fourth = (Node(tools, f"m{number}") for number in range(4))
    for node in nodes:
        node.start(*flags)
    nodes[0].ctl("put", "discovered", "yes")
    assert [node.value("discovered") for node in nodes] == ["yes"] * 3
    for program in (tools.detcd, tools.etcd / "etcd"):
        assert "discovery: cluster is full" in run(program, *fourth.flags(), *flags, succeeds=False)
    # etcd finds the registration under the key that it would have used, and so is not refused.
    nodes[2].process.stop()
    command = [tools.etcd / "etcd", *nodes[2].flags(), *flags, f"--data-dir={tools.folder / 'other'}"]
    with Process(tools.folder / "etcd.log", *command).start() as etcd:
        wait_for("etcd's discovery", lambda: "discovery joined cluster successfully" in etcd.log.read_text())
    service.stop()
    nodes[2].start(*flags)
    assert nodes[2].value("discovered") == "yes"
    with service.open(nodes[0].peer, "/members") as response:
        assert sorted(member["name"] for member in json.load(response)) == ["m0", "m1", "m2"]


if __name__ == "__main__":
    programs = arguments(sys.argv[1:])
    for test in (k0s, rke2, talos, etcd_operator, copies_under_load, discovery):
        with tempfile.TemporaryDirectory() as temporary, Tools(*programs, Path(temporary)) as shared:
            test(shared)
        print(f"{test.__name__}: ok")
