"""One installation of the chart in a namespace of its own, its deployer, and the client that judges it."""

import base64
import contextlib
import itertools
import json
import secrets
import ssl
import threading
from pathlib import Path

from cluster import Object, certify, eventually, fetch, run
from kubelet import Kubelet, Pod

HELM = Path(__file__).resolve().parent.with_name("helm")
# Argo CD renders the chart without the cluster, and can apply it on the server side.
DEPLOYERS = ("helm", "kubectl", "argo")
# The released chart rejects these. This cluster's DNS caches nothing, so a rollout need not wait.
NEW_VALUES: Object = {"leaderPriorities": [2, 1, 0], "disconnectWhenStranded": True, "minReadySeconds": 0}
SELECTOR = "--selector=app.kubernetes.io/name=detcd"


def encode(key: str) -> str:
    return base64.b64encode(key.encode()).decode()


class Release:
    """The release `detcd`, with `test-values.yaml` and the Secrets that it names."""

    def __init__(self, kubelet: Kubelet, namespace: str, deployer: str) -> None:
        self.kubelet = kubelet
        self.namespace = namespace
        self.deployer = deployer
        self.chart = HELM / "detcd"
        self.values: Object = {"replicas": 3, "image": {"tag": "current"}} | NEW_VALUES
        folder = kubelet.cluster.folder / namespace
        ca = certify(folder / "ca")
        members = certify(folder / "members", ca, f"DNS:*.detcd-members.{namespace}.svc")
        self.app = certify(folder / "app", ca, "DNS:app")
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        kubelet.cluster.call("namespaces", {"metadata": {"name": namespace, "labels": labels}})
        self.kubectl(f"create secret generic tls --from-file={members}")
        self.kubectl("create secret generic passwords --from-literal=root=r --from-literal=app=a")
        self.kubectl(f"create secret generic master-key --from-literal=key={secrets.token_hex(32)}")
        self.kubectl("create secret generic aws --from-literal=AWS_REGION=none")
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        claim = {"metadata": {"name": "archive"}, "spec": spec}
        kubelet.cluster.call(f"namespaces/{namespace}/persistentvolumeclaims", claim)

    @property
    def replicas(self) -> int:
        return int(self.values["replicas"])

    def kubectl(self, command: str, *arguments: str, text: str | None = None) -> str:
        return run(f"kubectl --namespace={self.namespace} {command}", *arguments, text=text)

    def helm(self, command: str, text: str | None = None) -> str:
        return run(f"helm --namespace={self.namespace} {command}", text=text)

    def with_chart(self, command: str) -> str:
        values = f"--values={HELM}/test-values.yaml --values=-"
        return self.helm(f"{command} detcd {self.chart} {values}", json.dumps(self.values))

    def apply(self, **values: object) -> None:
        """Installs or upgrades, without waiting."""
        self.values = self.values | values
        if self.deployer == "helm":
            self.with_chart("upgrade --install")
            return
        rendered = self.with_chart("template")
        assert "helm.sh/hook" not in rendered, "each deployer runs hooks in its own way"
        options = "--server-side --force-conflicts" if self.deployer == "argo" else ""
        self.kubectl(f"apply {options} --filename=-", text=rendered)

    def scale(self, replicas: int) -> None:
        if self.deployer != "kubectl":
            return self.apply(replicas=replicas)
        self.values = self.values | {"replicas": replicas}
        self.kubectl(f"scale statefulset detcd --replicas={replicas}")

    def roll_back(self, values: Object) -> None:
        """Undoes the last `apply`, before which the release had these values."""
        self.values = values
        if self.deployer != "helm":
            return self.apply()
        self.helm("rollback detcd")

    def uninstall(self) -> None:
        if self.deployer == "helm":
            self.helm("uninstall detcd")
        else:
            cascade = "foreground" if self.deployer == "argo" else "background"
            self.kubectl(f"delete --cascade={cascade} --filename=-", text=self.with_chart("template"))
        eventually("the pods end", lambda: not self.pods())

    def delete(self, ordinals: list[int], with_volumes: bool = False) -> None:
        if with_volumes:
            self.kubectl("delete --wait=false pvc", *(f"data-detcd-{ordinal}" for ordinal in ordinals))
        self.kubectl("delete pod", *(f"detcd-{ordinal}" for ordinal in ordinals))

    def pods(self) -> list[Pod]:
        pods = [pod for pod in list(self.kubelet.pods.values()) if pod.metadata["namespace"] == self.namespace]
        return [pod for pod in pods if pod.container["name"] == "detcd"]

    def is_rolled_out(self) -> bool:
        pods = self.pods()
        if len(pods) != self.replicas or not all(pod.is_ready and not pod.deleted.is_set() for pod in pods):
            return False
        found = json.loads(self.kubectl("get statefulset detcd --output=json"))
        revisions = {pod.metadata["labels"]["controller-revision-hash"] for pod in pods}
        is_current: bool = found["status"]["observedGeneration"] == found["metadata"]["generation"]
        return is_current and revisions == {found["status"]["updateRevision"]}


class Client:
    """Writes to each pod in turn, ready or not, as the chart's user and without one."""

    def __init__(self, release: Release) -> None:
        self.release = release
        tls = self.tls_without_certificate()
        tls.load_cert_chain(release.app / "tls.crt", release.app / "tls.key")
        self.tls: ssl.SSLContext | None = tls
        self.acknowledged: list[str] = []
        self.anonymous_writes = 0
        # The cluster ID and incarnation ID of every pod that has taken a write.
        self.histories: set[bytes] = set()
        self.closed = threading.Event()
        threading.Thread(target=self.write, daemon=True).start()

    def tls_without_certificate(self) -> ssl.SSLContext:
        tls = ssl.create_default_context(cafile=self.release.app / "ca.crt")
        tls.check_hostname = False
        return tls

    def close(self) -> None:
        self.closed.set()

    def call(self, pod: Pod, path: str, body: Object, user: str = "app", password: str = "a") -> Object:
        address = f"{pod.address}:2379"
        login = json.loads(fetch(address, "/v3/auth/authenticate", {"name": user, "password": password}, self.tls))
        result: Object = json.loads(fetch(address, f"/v3/{path}", body, self.tls, Authorization=login["token"]))
        return result

    def write(self) -> None:
        count = itertools.count()
        while not self.closed.wait(0.2):
            if not (pods := self.release.pods()):
                continue
            number = next(count)
            pod = pods[number % len(pods)]
            key = encode(f"/app/{number}")
            with contextlib.suppress(OSError):
                fetch(f"{pod.address}:2379", "/v3/kv/put", {"key": encode("anonymous")}, self.tls)
                self.anonymous_writes += 1
            with contextlib.suppress(OSError):
                self.call(pod, "kv/put", {"key": key})
                self.acknowledged.append(key)
                self.histories.add(fetch(f"{pod.address}:2381", "/detcd/history"))

    def check(self, step: str) -> None:
        """Checks that writes continue, and that each pod has all of them and knows exactly the pods as members."""
        eventually(f"{step}: the rollout", self.release.is_rolled_out)
        count = len(self.acknowledged) + 5
        eventually(f"{step}: writes", lambda: len(self.acknowledged) >= count)
        due = set(self.acknowledged)
        names = [f"detcd-{ordinal}" for ordinal in range(self.release.replicas)]

        def is_right(pod: Pod) -> bool:
            found = self.call(pod, "kv/range", {"key": encode("/app/"), "range_end": encode("/app0")})
            lost = due - {kv["key"] for kv in found.get("kvs", [])}
            assert not lost, f"{step}: {pod.path} lacks {len(lost)} acknowledged writes"
            members = self.call(pod, "cluster/member/list", {})["members"]
            return sorted(member.get("name", "") for member in members) == names

        eventually(f"{step}: members", lambda: self.release.is_rolled_out() and all(map(is_right, self.release.pods())))
        assert len(self.histories) <= 1, f"{step}: several clusters have taken writes: {self.histories}"
        assert not self.anonymous_writes, f"{step}: a write without a user was acknowledged"
        print(f"{self.release.namespace}: {step}: {len(names)} members have all {len(due)} acknowledged writes")
