"""Deletes a namespace of a real Kubernetes control plane, compacts, and undeletes it with the guide's commands:

python3 tests/procedures/kubernetes.py DETCD KUBERNETES_DIR
"""

import datetime
import json
import os
import re
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

from cluster import Cluster, Process, arguments, certificate, free_ports, run, wait_for

GUIDE = Path(__file__).parents[2] / "docs/server/continuous-backup.md"
SHOP = "namespaces/shop"
KINDS = [f"api/v1/{SHOP}/{kind}" for kind in ("configmaps", "secrets", "services", "serviceaccounts", "pods")]
KINDS += [f"apis/apps/v1/{SHOP}/{kind}" for kind in ("deployments", "replicasets")]
KINDS += [f"apis/example.com/v1/{SHOP}/widgets"]


class Kubernetes:
    def __init__(self, url, ca):
        self.url = url
        self.ca = ca
        self.context = ssl.create_default_context(cafile=ca)

    def call(self, path, body=None, method=None):
        headers = {"Authorization": "Bearer admin", "Content-Type": "application/json"}
        request = urllib.request.Request(
            f"{self.url}/{path}", body and json.dumps(body).encode(), headers, method=method
        )
        with urllib.request.urlopen(request, timeout=10, context=self.context) as response:
            return json.load(response)

    def objects(self):
        """Returns the UID and the contents of each object in the namespace."""
        items = [(kind, item) for kind in KINDS for item in self.call(kind)["items"]]
        return {
            (kind, it["metadata"]["name"]): (it["metadata"]["uid"], it.get("spec"), it.get("data"))
            for kind, it in items
        }

    def namespaces(self):
        return {item["metadata"]["name"]: item["status"]["phase"] for item in self.call("api/v1/namespaces")["items"]}

    def fill(self):
        self.call("api/v1/namespaces", {"metadata": {"name": "shop"}})
        for number in range(200):
            self.call(KINDS[0], {"metadata": {"name": f"map-{number}"}, "data": {"number": str(number)}})
        self.call(KINDS[1], {"metadata": {"name": "password"}, "stringData": {"word": "secret"}})
        self.call(KINDS[2], {"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}})
        pod = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": "none"}]}}
        spec = {"replicas": 3, "selector": {"matchLabels": {"app": "web"}}, "template": pod}
        self.call(KINDS[5], {"metadata": {"name": "web"}, "spec": spec})
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        spec = {"group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"}}
        spec["versions"] = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
        definition = {"metadata": {"name": "widgets.example.com"}, "spec": spec}
        self.call("apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
        widget = {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "one"}, "spec": {"size": 3}}
        wait_for("a custom resource", lambda: self.call(KINDS[7], widget))
        wait_for("the pods", lambda: len(self.call(KINDS[4])["items"]) == 3)


def api_server(programs, folder, cluster, more_flags=None):
    """Starts a kube-apiserver, and returns its client."""
    (port,), (ca, cert, key) = free_ports(1), certificate(folder / "tls")
    url = f"https://127.0.0.1:{port}"
    (folder / "tokens").write_text("admin,admin,admin,system:masters\n")
    run("openssl", "genrsa", "-out", folder / "accounts.key", 2048)
    flags = {
        "etcd-servers": ",".join(cluster.urls),
        "bind-address": "127.0.0.1",
        "advertise-address": "127.0.0.1",
        "endpoint-reconciler-type": "none",
        "secure-port": port,
        "tls-cert-file": cert,
        "tls-private-key-file": key,
        "token-auth-file": folder / "tokens",
        "service-account-issuer": url,
        "service-account-key-file": folder / "accounts.key",
        "service-account-signing-key-file": folder / "accounts.key",
        "service-cluster-ip-range": "10.96.0.0/16",
        **(more_flags or {}),
    }
    command = [programs / "kube-apiserver", *(f"--{name}={value}" for name, value in flags.items())]
    cluster.enter_context(Process(folder / "apiserver.log", *command)).start()
    kubernetes = Kubernetes(url, ca)
    wait_for("the kube-apiserver", lambda: "default" in kubernetes.namespaces())
    return kubernetes


def control_plane(programs, folder, cluster):
    """Starts a kube-apiserver, and the controllers that delete namespaces, create pods and collect garbage."""
    kubernetes = api_server(programs, folder, cluster)
    config = {
        "clusters": [{"name": "a", "cluster": {"server": kubernetes.url, "certificate-authority": str(kubernetes.ca)}}],
        "users": [{"name": "a", "user": {"token": "admin"}}],
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
        "current-context": "a",
    }
    (folder / "kubeconfig").write_text(json.dumps(config))
    command = [programs / "kube-controller-manager", f"--kubeconfig={folder / 'kubeconfig'}", "--secure-port=0"]
    command += ["--leader-elect=false", "--controllers=namespace,garbagecollector,deployment,replicaset,serviceaccount"]
    return kubernetes, cluster.enter_context(Process(folder / "controllers.log", *command)).start()


def main(detcd, programs, folder):
    listing, command = (block for block in GUIDE.read_text().split("\n\n") if block.startswith("    detcd undelete"))
    with Cluster(detcd, folder / "detcd", 3, ["--archive-url", folder / "archive"]) as cluster:
        kubernetes, controllers = control_plane(programs, folder, cluster.start())
        kubernetes.fill()
        wait_for("a base", lambda: any(cluster.metric(url, "detcd_archive_revision") for url in cluster.urls))
        before = kubernetes.objects()
        when = datetime.datetime.now(datetime.UTC) - datetime.timedelta(milliseconds=10)
        kubernetes.call(f"api/v1/{SHOP}", method="DELETE")
        wait_for("the deletion", lambda: "shop" not in kubernetes.namespaces())
        assert not kubernetes.objects()
        cluster.call("kv/compaction", {"revision": cluster.all_keys()[1]})

        begin = time.monotonic()
        controllers.stop()
        variables = {"ETCDCTL_ENDPOINTS": cluster.urls[0], "ARCHIVE": str(folder / "archive")}
        variables["PATH"] = f"{detcd.parent}:{os.environ['PATH']}"
        table = subprocess.check_output(listing, shell=True, env=os.environ | variables, text=True)
        rows = re.findall(r"(?m)^(\d+) +(\S+) +\d+ +\d+ ", table)
        marked = min(int(revision) for revision, at in rows if datetime.datetime.fromisoformat(at) >= when)
        variables["REVISION"] = str(marked - 1)
        output = subprocess.check_output(command, shell=True, env=os.environ | variables, text=True)
        controllers.start()
        wait_for("the objects", lambda: kubernetes.objects() == before)
        seconds = time.monotonic() - begin
        print(f"{output[-400:]}{len(before)} objects are back after {seconds:.1f} s")
        assert "from the archive" in output and seconds < 60
        # The controllers accept the objects: they scale the deployment, and keep its former pods.
        scale = kubernetes.call(f"{KINDS[5]}/web/scale")
        kubernetes.call(f"{KINDS[5]}/web/scale", scale | {"metadata": {"name": "web"}, "spec": {"replicas": 4}}, "PUT")
        wait_for("a fourth pod", lambda: len(kubernetes.call(KINDS[4])["items"]) == 4)
        assert before.keys() <= kubernetes.objects().keys() and kubernetes.namespaces()["shop"] == "Active"


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(*arguments(sys.argv[1:]), Path(temporary))
