"""A kube-apiserver and a Go watcher stay connected through a restore and a force that lose writes, with default flags:

python3 tests/procedures/watchers.py DETCD ETCDCTL MIRROR KUBERNETES_DIR
"""

import base64
import json
import shutil
import sys
import tempfile
from pathlib import Path

from cluster import Cluster, Process, arguments, encode, run, wait_for
from kubernetes import api_server

MAPS = "api/v1/namespaces/default/configmaps"
PREFIX = "/registry/configmaps/default/"


class Watchers:
    def __init__(self, mirror, programs, folder, cluster):
        self.cluster = cluster
        self.kubernetes = api_server(programs, folder, cluster)
        self.mirror = cluster.enter_context(Process(folder / "mirror.log", mirror, PREFIX, *cluster.urls)).start()

    def create(self, stem, count):
        """Writes objects, and returns their names. A repeated request may find that the first has succeeded."""
        names = {f"{stem}-{number}" for number in range(count)}
        for name in names:
            body = {"metadata": {"name": name}}
            wait_for(name, lambda name=name, body=body: self.is_stored(name) or self.kubernetes.call(MAPS, body))
        return names

    def is_stored(self, name):
        return "kvs" in self.cluster.call("kv/range", {"key": encode(PREFIX + name)})

    def cached(self):
        """With this resource version, the watch cache answers."""
        return {item["metadata"]["name"] for item in self.kubernetes.call(f"{MAPS}?resourceVersion=0")["items"]}

    def mirrored(self):
        lines = self.mirror.log.read_text().splitlines() or ["null"]
        return {key.removeprefix(PREFIX) for key in json.loads(lines[-1]) or []}

    def check(self, what, names):
        keys = {base64.b64decode(key).decode() for key in self.cluster.all_keys()[0]}
        assert {key.removeprefix(PREFIX) for key in keys if key.startswith(PREFIX)} == names, what
        wait_for(f"the watch cache {what}", lambda: self.cached() == names)
        wait_for(f"the Go watcher {what}", lambda: self.mirrored() == names)
        print(f"{what}, the watch cache and the Go watcher have the cluster's {len(names)} objects")


def main(detcd, etcdctl, mirror, programs, folder):
    with Cluster(detcd, folder / "detcd") as cluster:
        watchers = Watchers(mirror, programs, folder, cluster.start())
        kept = watchers.create("kept", 3)
        run(etcdctl, "--endpoints", cluster.urls[0], "snapshot", "save", folder / "backup.db")
        watchers.check("before the restore", kept | watchers.create("lost", 50))
        cluster.stop()
        for number, founding in enumerate(cluster.founding):
            shutil.rmtree(cluster.folder / f"m{number}.detcd")
            run(detcd, "restore", folder / "backup.db", *founding)
        cluster.start()
        kept |= watchers.create("restored", 3)
        watchers.check("after the restore", kept)

        survivor, *others = cluster.members
        cluster.call("kv/range", {"key": encode(PREFIX)}, cluster.urls[0])
        survivor.stop()
        watchers.check("before the force", kept | watchers.create("lost", 50))
        for member in others:
            member.kill()
        survivor.command.append("--force-new-cluster")
        survivor.start()
        watchers.check("after the force", kept | watchers.create("forced", 3))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(*arguments(sys.argv[1:]), Path(temporary))
