"""Stands in for the kubelets of five nodes, and for a volume provisioner.

A container gets its own address, a read-only root, its user, its volumes, a service account token, its readiness probe
and its grace period. There are no cgroups, no other probes, no restart backoff, no kube-proxy and no network policies.
"""

import base64
import contextlib
import ipaddress
import os
import re
import subprocess
import threading
import time
from pathlib import Path

from cluster import ADDRESS, BRIDGE, Cluster, Object, eventually, fetch, run

PERIOD_S = 0.5
SECRETS_PERIOD_S = 5


class Pod:
    """Runs one pod from its scheduling to its deletion."""

    def __init__(self, kubelet: Kubelet, manifest: Object, address: str) -> None:
        self.kubelet = kubelet
        self.cluster = kubelet.cluster
        self.address = address
        self.metadata = manifest["metadata"]
        self.spec = manifest["spec"]
        (self.container,) = self.spec["containers"]
        self.namespace = f"namespaces/{self.metadata['namespace']}"
        self.path = f"{self.namespace}/pods/{self.metadata['name']}"
        self.root: Path = self.cluster.folder / "pods" / self.metadata["uid"]
        self.log = self.cluster.folder / f"{self.metadata['namespace']}.{self.metadata['name']}.log"
        self.deleted = threading.Event()
        self.status: Object = {}
        self.is_ready = False

    def secret(self, name: str) -> dict[str, str]:
        data = self.cluster.call(f"{self.namespace}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def credentials(self) -> dict[str, str]:
        owner = {"kind": "Pod", "apiVersion": "v1", "name": self.metadata["name"], "uid": self.metadata["uid"]}
        account = f"{self.namespace}/serviceaccounts/{self.spec['serviceAccountName']}"
        token = self.cluster.call(f"{account}/token", {"spec": {"boundObjectRef": owner}})["status"]["token"]
        return {"token": token, **self.cluster.call(f"{self.namespace}/configmaps/kube-root-ca.crt")["data"]}

    def write_files(self, path: str, files: dict[str, str]) -> None:
        folder = self.root / path.lstrip("/")
        folder.mkdir(parents=True, exist_ok=True)
        for name, text in files.items():
            if not (folder / name).exists() or (folder / name).read_text() != text:
                (folder / "..new").write_text(text)
                (folder / "..new").rename(folder / name)

    def mounts(self, kind: str) -> dict[str, Object]:
        """Returns the volumes of one kind by their paths."""
        volumes = {volume["name"]: volume[kind] for volume in self.spec.get("volumes", []) if kind in volume}
        mounts = self.container.get("volumeMounts", [])
        return {mount["mountPath"]: volumes[mount["name"]] for mount in mounts if mount["name"] in volumes}

    def update_secrets(self) -> None:
        for path, volume in self.mounts("secret").items():
            self.write_files(path, self.secret(volume["secretName"]))

    def variables(self) -> dict[str, str]:
        known = {"KUBERNETES_SERVICE_HOST": ADDRESS, "KUBERNETES_SERVICE_PORT": "443"}
        for source in self.container.get("envFrom", []):
            known |= self.secret(source["secretRef"]["name"])
        for variable in self.container["env"]:
            match variable.get("valueFrom"):
                case {"fieldRef": {"fieldPath": path}}:
                    value = self.metadata[path.removeprefix("metadata.")]
                case {"secretKeyRef": {"name": name, "key": key}}:
                    value = self.secret(name)[key]
                case {"resourceFieldRef": {"resource": "limits.memory"}}:
                    value = str(int(self.container["resources"]["limits"]["memory"].removesuffix("Gi")) << 30)
                case _:
                    value = expand(variable["value"], known)
            known[variable["name"]] = value
        return known

    def start(self) -> subprocess.Popen[bytes]:
        """Fails with an OSError while the image or a Secret is missing."""
        image = (self.kubelet.images / self.container["image"]).resolve(strict=True)
        context = self.spec["securityContext"]
        self.update_secrets()
        for path in self.mounts("projected"):
            self.write_files(path, self.credentials())
        self.write_files("/etc", {"resolv.conf": f"nameserver {ADDRESS}\nsearch cluster.local\noptions ndots:5\n"})
        binds = {path: Path(path) for path in ("/lib", "/lib64", "/proc") if Path(path).exists()} | {"/bin": image}
        for path, volume in self.mounts("persistentVolumeClaim").items():
            claim = self.cluster.call(f"{self.namespace}/persistentvolumeclaims/{volume['claimName']}")
            binds[path] = self.kubelet.volumes / claim["spec"]["volumeName"]
            os.chown(binds[path], 0, context["fsGroup"])
            binds[path].chmod(0o2775)
        script = [f"mount --mkdir --bind {source} {self.root}{path}" for path, source in binds.items()]
        user = f"--userspec={context['runAsUser']}:{context['runAsGroup']} --groups={context['fsGroup']}"
        script.append(f'exec chroot {user} {self.root} "$@"')
        variables = self.variables()
        command = [expand(word, variables) for word in self.container["command"]]
        with self.log.open("a") as log:
            words = ["ip", "netns", "exec", self.address, "sh", "-ec", "\n".join(script), "sh", *command]
            return subprocess.Popen(words, env=variables | {"PATH": "/bin:/sbin"}, stdout=log, stderr=log)

    def probe(self) -> bool:
        if not (probe := self.container.get("readinessProbe")):
            return True
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        with contextlib.suppress(OSError):
            return bool(fetch(f"{self.address}:{ports[probe['httpGet']['port']]}", probe["httpGet"]["path"]))
        return False

    def report(self, phase: str, is_ready: bool = False) -> None:
        self.is_ready = is_ready
        conditions = [{"type": "Ready", "status": str(is_ready)}]
        status = {"phase": phase, "podIP": self.address, "podIPs": [{"ip": self.address}], "conditions": conditions}
        if status != self.status:
            with contextlib.suppress(OSError):
                self.cluster.call(f"{self.path}/status", {"status": status}, "PATCH")
                self.status = status

    def terminate_on_deletion(self, process: subprocess.Popen[bytes]) -> None:
        self.deleted.wait()
        process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(self.spec["terminationGracePeriodSeconds"])
        process.kill()

    def run_container(self) -> str:
        """Returns the phase in which it ends."""
        process = self.start()
        threading.Thread(target=self.terminate_on_deletion, args=[process], daemon=True).start()
        updated_at = time.monotonic()
        while process.poll() is None:
            self.report("Running", self.probe())
            time.sleep(PERIOD_S)
            if time.monotonic() > updated_at + SECRETS_PERIOD_S:
                updated_at = time.monotonic()
                with contextlib.suppress(OSError):
                    self.update_secrets()
        self.report("Running")
        return "Failed" if process.returncode else "Succeeded"

    def run(self) -> None:
        name = self.address
        run(f"ip netns add {name}")
        run(f"ip link add {name} master {BRIDGE} up type veth peer name eth0 netns {name}")
        run(f"ip -netns {name} -batch -", text=f"link set lo up\nlink set eth0 up\naddress add {name}/16 dev eth0")
        self.report("Pending")
        phase = None
        while not (phase and self.spec["restartPolicy"] == "Never") and not self.deleted.wait(PERIOD_S):
            try:
                phase = self.run_container()
            except OSError as error:
                with self.log.open("a") as log:
                    print(f"kubelet: {error}", file=log)
        run(f"ip link delete {name}")
        run(f"ip netns delete {name}")
        self.report(phase or "Failed")
        self.deleted.wait()
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
        listed = self.kubelet.pods.values()
        eventually("a deletion", lambda: self not in list(listed) or self.cluster.call(self.path, options, "DELETE"))


def expand(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)


class Kubelet:
    """`images` has a directory for each image, with its programs."""

    def __init__(self, cluster: Cluster, images: Path) -> None:
        self.cluster = cluster
        self.images = images
        self.volumes = cluster.folder / "volumes"
        self.pods: dict[str, Pod] = {}
        self.addresses = ipaddress.ip_network("10.77.128.0/17").hosts()
        for name in "abcde":
            labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": name}
            resources = {"cpu": "99", "memory": "999Gi", "pods": "99"}
            cluster.call("nodes", {"metadata": {"name": name, "labels": labels}, "status": {"capacity": resources}})
            cluster.call(f"nodes/{name}", {"spec": {"taints": []}}, "PATCH")
        threading.Thread(target=self.run, daemon=True).start()

    def run(self) -> None:
        while True:
            with contextlib.suppress(OSError):
                self.provision()
                self.follow_pods()
            time.sleep(PERIOD_S)

    def provision(self) -> None:
        for claim in self.cluster.call("persistentvolumeclaims?resourceVersion=0")["items"]:
            folder = self.volumes / claim["metadata"]["uid"]
            if not folder.exists():
                spec = {
                    "claimRef": {field: claim["metadata"][field] for field in ("namespace", "name", "uid")},
                    "capacity": claim["spec"]["resources"]["requests"],
                    "accessModes": claim["spec"]["accessModes"],
                    "hostPath": {"path": str(folder)},
                }
                self.cluster.call("persistentvolumes", {"metadata": {"name": folder.name}, "spec": spec})
                folder.mkdir(parents=True)

    def follow_pods(self) -> None:
        manifests = self.cluster.call("pods?resourceVersion=0&fieldSelector=spec.nodeName!=")["items"]
        listed = {manifest["metadata"]["uid"]: manifest for manifest in manifests}
        for uid in self.pods.keys() - listed.keys():
            self.pods.pop(uid).deleted.set()
        for uid, manifest in listed.items():
            if uid not in self.pods:
                self.pods[uid] = Pod(self, manifest, str(next(self.addresses)))
                threading.Thread(target=self.pods[uid].run, daemon=True).start()
            if "deletionTimestamp" in manifest["metadata"]:
                self.pods[uid].deleted.set()
