"""Migrates three etcd members with TLS and users to detcd, under a writer:

    python3 tests/procedures/migration.py DETCD ETCDCTL ETCD...

The command is first killed at each of its steps, and then undone or repeated. No acknowledged write may be lost.
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from cluster import Background, Cluster, arguments, certificate, encode, run, wait_for

# What the command prints after each step that can be followed by a kill.
STEPS = ["stopped the writes", "fetched", "have the hash"]


class Writer:
    """Writes as a user without the root role, to whichever cluster runs at the URLs."""

    def __init__(self, cluster):
        self.cluster, self.acknowledged = cluster, []

    def step(self, number):
        key, cluster = encode(f"/app/{number}"), self.cluster
        cluster.token = cluster.token or cluster.call("auth/authenticate", {"name": "app", "password": "a"})["token"]
        try:
            cluster.call("kv/put", {"key": key, "value": encode("x" * 2000)}, cluster.urls[number % 3])
        except OSError:
            cluster.token = None
            raise
        self.acknowledged.append(key)

    def advance(self):
        count = len(self.acknowledged) + 30
        wait_for("acknowledged writes", lambda: len(self.acknowledged) >= count)


def add_users(etcdctl):
    for words in ("user add root:r", "user add app:a", "role add app", "user grant-role app app", "auth enable"):
        run(etcdctl, *words.split())
    os.environ["ETCDCTL_USER"] = "root:r"
    run(etcdctl, "role", "grant-permission", "app", "readwrite", "--prefix", "/app/")


def kill_after(detcd, backup, step):
    """Kills a migration when it has printed `step`, or after that many seconds."""
    with subprocess.Popen(
        [detcd, "migrate", "--save", backup], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
    ) as it:
        if isinstance(step, str):
            assert any(step.encode() in line for line in it.stderr), f"it ended before {step}"
        else:
            time.sleep(step)
        it.kill()


def change_during_fetch(detcd, backup, change):
    """Pauses a migration behind its fence while `change` runs. Returns its error."""
    with subprocess.Popen([detcd, "migrate", "--save", backup], stderr=subprocess.PIPE, text=True) as it:
        assert STEPS[0] in it.stderr.readline()
        run("kill", "-STOP", it.pid)
        change()
        run("kill", "-CONT", it.pid)
        error = it.stderr.read()
    assert it.returncode == 1 and not backup.exists(), error
    return error


def migrate(detcd, etcdctl, etcd, folder):
    tls, backup = certificate(folder / "tls"), folder / "backup.db"
    with Cluster(etcd, folder / "old", flags=["--bcrypt-cost", 4], tls=tls) as old:
        settings = dict(zip(("CACERT", "CERT", "KEY"), map(str, tls)), ENDPOINTS=old.urls[0])
        os.environ.update({f"ETCDCTL_{name}": value for name, value in settings.items()})
        old.start()
        lease = run(etcdctl, "lease", "grant", 3600).split()[1]
        run(etcdctl, "put", "leased", "yes", "--lease", lease)
        for number in range(20):
            old.call("kv/put", {"key": encode(f"large {number % 15}"), "value": encode("x" * 500_000)})
        old.call("kv/compaction", {"revision": 20})
        add_users(etcdctl)
        writer = Writer(old)
        with Background(writer.step), Cluster(detcd, folder / "new", tls=tls, ports=old.ports) as new:
            for step in [0, 0.05, 0.1, 0.2, *STEPS]:
                writer.advance()
                kill_after(detcd, backup, step)
                run(detcd, "migrate", "--undo")
                backup.unlink(missing_ok=True)
            writer.advance()
            error = change_during_fetch(detcd, backup, lambda: run(etcdctl, "role", "add", "late"))
            assert "changed during the fetch; the cluster accepts writes again" in error, error
            writer.advance()
            for step in STEPS:
                kill_after(detcd, backup, step)
            steps = run(detcd, "migrate", "--save", backup)
            count = len(writer.acknowledged)
            old.stop()
            assert len(writer.acknowledged) == count
            for line in steps.splitlines():
                if line.startswith("   detcd restore "):
                    subprocess.run(line.replace("detcd", str(detcd), 1), shell=True, cwd=new.folder, check=True)
            new.start()
            writer.advance()
            acknowledged = set(writer.acknowledged)
            found = set(map(encode, run(etcdctl, "get", "--prefix", "/app/", "--keys-only").split()))
            assert acknowledged <= found, f"{len(acknowledged - found)} acknowledged writes are lost"
            assert "[leased]" in run(etcdctl, "lease", "timetolive", lease, "--keys") and not run(
                etcdctl, "alarm", "list"
            )
    del os.environ["ETCDCTL_USER"]
    print(f"{run(etcd, '--version').splitlines()[0]}: none of {len(acknowledged)} acknowledged writes is lost")


if __name__ == "__main__":
    ours, client, *servers = arguments(sys.argv[1:])
    for server in servers:
        with tempfile.TemporaryDirectory() as temporary:
            migrate(ours, client, server, Path(temporary))
