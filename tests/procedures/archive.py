"""Archives to a real MinIO under load, through a leader crash, an outage of a minute and compactions:

    python3 tests/procedures/archive.py DETCD ETCD_DIR MINIO

Twenty random revisions must restore to exactly what a watcher saw, and etcd must serve one of them.
"""

import json
import os
import random
import ssl
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

from cluster import Background, Cluster, Process, arguments, certificate, encode, free_ports, run, wait_for

URL = "s3://backups/some prefix/a"
ACCESS_KEY, SECRET_KEY = "the-access-key", "the-secret-key"
OUTAGE_S = 60


class Watcher:
    """Collects the events of all keys, and resumes at the next member."""

    def __init__(self, cluster):
        self.cluster, self.events, self.revision = cluster, [], 1

    def step(self, number):
        create = {"key": encode("\0"), "range_end": encode("\0"), "start_revision": self.revision + 1}
        url, end = self.cluster.urls[number % 3], time.monotonic() + 2
        with self.cluster.open(url, "/v3/watch", {"create_request": create}, timeout=1) as lines:
            for line in lines:
                events = json.loads(line).get("result", {}).get("events", [])
                self.events += events
                self.revision = int(events[-1]["kv"]["mod_revision"]) if events else self.revision
                if time.monotonic() > end:
                    break

    def keys_at(self, revision):
        keys = {}
        for event in self.events:
            if int(event["kv"]["mod_revision"]) > revision:
                break
            keys[event["kv"]["key"]] = None if event.get("type") == "DELETE" else event["kv"]
        return {key: kv for key, kv in keys.items() if kv}


def write(cluster, watcher, number):
    key, value = encode(f"/{random.randrange(20)}/{random.randrange(20)}"), encode(f"{number} " * random.randrange(300))
    url = cluster.urls[number % 3]
    if number % 200 == 199:
        cluster.call("kv/compaction", {"revision": watcher.revision}, url)
    elif number % 37 == 0:
        prefix = f"/{random.randrange(20)}"
        cluster.call("kv/deleterange", {"key": encode(prefix + "/"), "range_end": encode(prefix + "0")}, url)
    elif number % 11 == 0:
        lease = cluster.call("lease/grant", {"TTL": 30}, url)["ID"]
        cluster.call("kv/put", {"key": key, "value": value, "lease": lease}, url)
    else:
        cluster.call("kv/put", {"key": key, "value": value}, url)


def start_store(store, endpoint, ca):
    store.start()
    context = ssl.create_default_context(cafile=ca)
    wait_for("MinIO", lambda: urllib.request.urlopen(f"{endpoint}/minio/health/ready", timeout=2, context=context))


def leader_of(cluster):
    return wait_for("a leader", lambda: [url for url in cluster.urls if cluster.metric(url, "etcd_server_is_leader")])[
        0
    ]


def survive_faults(cluster, watcher, store, restart_store):
    def advance():
        wanted = watcher.revision + 300
        wait_for("the archive", lambda: cluster.metric(leader_of(cluster), "detcd_archive_revision") >= wanted)

    def crash_leader():
        leader, wanted = cluster.members[cluster.urls.index(leader_of(cluster))], watcher.revision + 100
        leader.kill()
        wait_for("writes without the leader", lambda: watcher.revision >= wanted)
        leader.start()

    advance()
    crash_leader()
    advance()
    store.kill()
    end, revision = time.monotonic() + OUTAGE_S, watcher.revision
    crash_leader()
    time.sleep(max(0, end - time.monotonic()))
    lag = max(cluster.metric(url, "detcd_archive_lag_seconds") for url in cluster.urls)
    print(f"after the outage: {watcher.revision - revision} more revisions, and a lag of {lag:.0f} s")
    assert lag >= OUTAGE_S - 1 and watcher.revision > revision + 500
    restart_store()
    advance()


def check_restores(detcd, etcd, folder, keys, watcher):
    report = json.loads(run(detcd, "verify", URL, "-w", "json", *keys))
    (span,) = report["spans"]
    first, last = span["first"]["revision"], span["last"]["revision"]
    assert last == watcher.revision, f"{report} ends before {watcher.revision}"
    revisions = random.sample(range(first, last + 1), 20)
    for number, revision in enumerate(revisions):
        with Cluster(detcd, folder / f"restored-{number}", 1, keys) as restored:
            run(detcd, "restore", URL, "--revision", revision, *keys, *restored.founding[0])
            assert restored.start().all_keys() == (watcher.keys_at(revision), revision + 10**9), revision
    run(detcd, "verify", URL, "--revision", revisions[0], "--save", folder / "backup.db", *keys)
    with Cluster(etcd / "etcd", folder / "etcd", 1) as restored:
        run(etcd / "etcdutl", "snapshot", "restore", folder / "backup.db", *restored.founding[0])
        assert restored.start().all_keys() == (watcher.keys_at(revisions[0]), revisions[0] + 10**9)
    print(f"of revisions {first} to {last}, these restore to what the watcher saw: {sorted(revisions)}")
    print(f"etcd serves revision {revisions[0]}")


def main(detcd, etcd, minio, folder):
    (port,), (ca, *_) = free_ports(1), certificate(folder / "tls")
    endpoint, credentials = f"https://127.0.0.1:{port}", folder / "credentials"
    credentials.write_text(f"[default]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {SECRET_KEY}\n")
    (folder / "key").write_text(os.urandom(32).hex())
    (folder / "minio/backups").mkdir(parents=True)
    os.environ.update(AWS_ENDPOINT_URL=endpoint, AWS_CA_BUNDLE=str(ca), AWS_SHARED_CREDENTIALS_FILE=str(credentials))
    os.environ.update(
        MINIO_ROOT_USER=ACCESS_KEY, MINIO_ROOT_PASSWORD=SECRET_KEY, MINIO_UPDATE="off", MINIO_BROWSER="off"
    )
    serve = [minio, "server", "--address", f"127.0.0.1:{port}", "--certs-dir", folder / "tls", folder / "minio"]
    keys = ["--encryption-key-file", folder / "key"]
    flags = ["--archive-url", URL, "--snapshot-count", 500, *keys]
    with Process(folder / "minio.log", *serve) as store, Cluster(detcd, folder / "detcd", 3, flags) as cluster:
        start_store(store, endpoint, ca)
        watcher = Watcher(cluster.start())
        with Background(watcher.step):
            with Background(lambda number: write(cluster, watcher, number)):
                survive_faults(cluster, watcher, store, lambda: start_store(store, endpoint, ca))
            wait_for("the leases to expire", lambda: not cluster.call("lease/leases", {}).get("leases"))
            wait_for("the watcher", lambda: watcher.revision == cluster.all_keys()[1])
        cluster.stop()
        check_restores(detcd, etcd, folder, keys, watcher)
        os.environ.update(AWS_ACCESS_KEY_ID=ACCESS_KEY, AWS_SECRET_ACCESS_KEY="wrong")
        output = run(detcd, "verify", URL, succeeds=False)
        assert "SignatureDoesNotMatch" in output, output
        output += "".join(member.log.read_text() for member in cluster.members)
        assert "failed to access the archive" in output and ACCESS_KEY not in output and SECRET_KEY not in output


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(*arguments(sys.argv[1:]), Path(temporary))
