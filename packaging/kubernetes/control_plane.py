"""Tests detcd as the store of a control plane that kubeadm has set up:

    unshare --net python3 control_plane.py BINARY KUBERNETES ETCD DIR

KUBERNETES is a directory with kubeadm and kube-apiserver. kubeadm generates certificates and static pods under DIR. Its
etcd pod must equal etcd.yaml except for the image, and must pass its probes. Then a kube-apiserver creates objects
while three such members are migrated from the etcd in the directory ETCD, and while their leader is killed.
The node's address is on the loopback interface of a private network namespace.
"""

import base64
import concurrent.futures
import contextlib
import copy
import http.client
import itertools
import json
import os
import re
import ssl
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml
from pods import TIMEOUT_S, Pod, image

NODE = "192.0.2.10"
OBJECTS = f"https://{NODE}:6443/api/v1/namespaces/kube-system/configmaps"
OBJECTS_OF_A_STEP = 50
NUMBERS = (1, 2, 3)


def set_up(kubeadm: Path, node: Path, name: str = "node-1", address: str = NODE) -> None:
    """Has kubeadm generate the files of a first control-plane node, with `node` as the root directory."""
    version = subprocess.check_output([kubeadm, "version", "--output=short"], text=True).strip()
    settings: list[dict[str, Any]] = [
        {"kind": "ClusterConfiguration", "kubernetesVersion": version},
        {
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": address},
            "nodeRegistration": {"name": name, "criSocket": "unix:///none"},
        },
    ]
    node.mkdir(exist_ok=True)
    (node / "settings").write_text(yaml.dump_all(one | {"apiVersion": "kubeadm.k8s.io/v1beta4"} for one in settings))
    for phase in ("certs all", "kubeconfig super-admin", "etcd local", "control-plane apiserver"):
        subprocess.check_output([kubeadm, "init", "phase", *phase.split(), "--rootfs", node, "--config=/settings"])
    print(f"kubeadm {version} generated certificates and static pods")


def static_pod(node: Path, name: str) -> dict[str, Any]:
    pod: dict[str, Any] = yaml.safe_load((node / f"etc/kubernetes/manifests/{name}.yaml").read_text())
    return pod


def with_flags(spec: dict[str, Any], flags: dict[str, str]) -> dict[str, Any]:
    """Returns a copy of the pod spec with the given flags overridden."""
    spec = copy.deepcopy(spec)
    (container,) = spec["containers"]
    kept = [word for word in container["command"] if word.partition("=")[0] not in flags]
    container["command"] = kept + [f"{flag}={value}" for flag, value in flags.items()]
    return spec


def peer_url(number: int) -> str:
    return f"https://{NODE}:2380{number}"


def first_members(count: int) -> str:
    return ",".join(f"etcd-{number}={peer_url(number)}" for number in NUMBERS[:count])


def one_of_three(spec: dict[str, Any], number: int, node: Path) -> Pod:
    """Returns one of three members, as `kubeadm join` sets it up. They share the node, so their ports differ."""
    spec = json.loads(re.sub(r"\b(2379|2380|2381)\b", rf"\g<1>{number}", json.dumps(spec)))
    name = f"etcd-{number}"
    flags = {"--name": name, "--data-dir": f"/var/lib/etcd/{name}", "--initial-cluster": first_members(number)}
    return Pod(
        name, NODE, with_flags(spec, flags | {"--initial-cluster-state": "existing"} if number > 1 else flags), node
    )


def leads(member: Pod) -> bool:
    with urllib.request.urlopen(member.url("livenessProbe").replace("/livez", "/metrics"), timeout=5) as metrics:
        return b"\netcd_server_is_leader 1\n" in metrics.read()


class Administrator:
    """Creates objects through the kube-apiserver, and watches them."""

    def __init__(self, node: Path) -> None:
        user = yaml.safe_load((node / "etc/kubernetes/super-admin.conf").read_text())["users"][0]["user"]
        pair = node / "administrator.pem"
        pair.write_bytes(b"".join(base64.b64decode(user[f"client-{part}-data"]) for part in ("certificate", "key")))
        self.tls = ssl.create_default_context(cafile=node / "etc/kubernetes/pki/ca.crt")
        self.tls.load_cert_chain(pair)
        self.created: list[str] = []
        self.watched = 0
        revision = self.listed()["metadata"]["resourceVersion"]
        self.watch = self.request(f"labelSelector=tried&watch=true&resourceVersion={revision}")

    def request(self, query: str, body: bytes | None = None) -> http.client.HTTPResponse:
        request = urllib.request.Request(f"{OBJECTS}?{query}", body, {"Content-Type": "application/json"})
        response: http.client.HTTPResponse = urllib.request.urlopen(request, timeout=TIMEOUT_S, context=self.tls)
        return response

    def listed(self) -> dict[str, Any]:
        with self.request("labelSelector=tried") as response:
            objects: dict[str, Any] = json.load(response)
        return objects

    def create(self) -> None:
        """Retries until the next object exists. A failed attempt may still have created it."""
        name = f"object-{len(self.created):06}"
        body = json.dumps({"metadata": {"name": name, "labels": {"tried": "yes"}}}).encode()
        end = time.monotonic() + TIMEOUT_S
        for attempt in itertools.count():
            try:
                self.request("timeout=2s", body).close()
                break
            except urllib.error.HTTPError as error:
                if error.code == http.HTTPStatus.CONFLICT and attempt > 0:
                    break
                assert error.code >= 500 and time.monotonic() < end, f"{name}: {error.read().decode()}"
            except ConnectionError as error:
                # The kube-apiserver aborts the connection if its timeout and a response coincide.
                assert time.monotonic() < end, f"{name}: {error}"
            time.sleep(0.1)
        self.created.append(name)

    @contextlib.contextmanager
    def writing(self) -> Iterator[concurrent.futures.Future[None]]:
        """Creates objects in the background."""
        is_done = threading.Event()

        def write() -> None:
            while not is_done.wait(0.02):
                self.create()

        with concurrent.futures.ThreadPoolExecutor() as pool:
            writer = pool.submit(write)
            try:
                yield writer
            finally:
                is_done.set()
            writer.result()

    def work(self, when: str) -> None:
        """Creates objects. The watch must report each once and in order, and a list must return all so far."""
        begin = time.monotonic()
        for _ in range(OBJECTS_OF_A_STEP):
            self.create()
        for name in self.created[self.watched :]:
            event = json.loads(self.watch.readline() or sys.exit(f"the watch ended before {name}"))
            assert event["type"] == "ADDED" and event["object"]["metadata"]["name"] == name, f"for {name}: {event}"
        self.watched = len(self.created)
        listed = [item["metadata"]["name"] for item in self.listed()["items"]]
        assert listed == self.created, f"the list has {listed}"
        print(f"{when}: {OBJECTS_OF_A_STEP} objects created, watched and listed in {time.monotonic() - begin:.1f} s")


def alone(programs: Path, node: Path) -> None:
    """Runs kubeadm's etcd pod unchanged, as a single member."""
    theirs, ours = static_pod(node, "etcd"), yaml.safe_load(Path(__file__).with_name("etcd.yaml").read_text())
    theirs["spec"]["containers"][0]["image"] = ours["spec"]["containers"][0]["image"]
    assert theirs == ours | {"status": {}}, f"etcd.yaml differs from what kubeadm generates:\n{yaml.dump(theirs)}"
    with contextlib.closing(Pod("etcd", NODE, theirs["spec"], node)) as member:
        member.start(programs)
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            member.wait_for(probe)
        member.stop()


def join(members: list[Pod], etcd: Path, node: Path) -> None:
    """Starts etcd's members one after the other."""
    pki = node / "etc/kubernetes/pki/etcd"
    tls = [f"--cacert={pki}/ca.crt", f"--cert={pki}/peer.crt", f"--key={pki}/peer.key"]
    add = [f"{etcd}/etcdctl", f"--endpoints=https://{NODE}:23791", *tls, "member", "add"]
    for number, member in zip(NUMBERS, members):
        end = time.monotonic() + TIMEOUT_S
        command = [*add, member.name, f"--peer-urls={peer_url(number)}"]
        while number > 1 and (added := subprocess.run(command, capture_output=True, check=False)).returncode:
            assert time.monotonic() < end, added.stderr
            time.sleep(0.5)
        member.start(etcd)
        member.wait_for("readinessProbe")


def migrate(members: list[Pod], programs: Path, node: Path, administrator: Administrator) -> None:
    """Follows the steps of README.md, with its command, while objects are being created."""
    readme = Path(__file__).parent.with_name("README.md").read_text()
    (recipe,) = (block for block in readme.split("```") if block.startswith("\ndetcd restore "))
    old = node / "var/lib/etcd-old"
    with administrator.writing() as writer:
        old.mkdir()
        for member in members:
            # The first one to stop must lack objects.
            count = len(administrator.created)
            while member is not members[-1] and len(administrator.created) < count + 5 and not writer.done():
                time.sleep(0.05)
            member.stop()
            (node / "var/lib/etcd" / member.name).rename(old / member.name)
        for number, member in zip(NUMBERS, members):
            command = recipe.replace("/var/lib/etcd ", f"/var/lib/etcd/{member.name} ").replace("/var", f"{node}/var")
            variables = {"NAME": member.name, "PEER_URL": peer_url(number), "CLUSTER": first_members(len(NUMBERS))}
            variables["PATH"] = f"{programs}:{os.environ['PATH']}"
            said = subprocess.check_output(command, shell=True, env=variables, text=True)
            assert "warning" not in said, said
        for member in members:
            member.start(programs)
        for member in members:
            member.wait_for("readinessProbe")


def survive_migration_and_leader_crash(programs: Path, kubernetes: Path, etcd: Path, node: Path) -> None:
    members = [one_of_three(static_pod(node, "etcd")["spec"], number, node) for number in NUMBERS]
    flags = {"--etcd-servers": ",".join(f"https://{NODE}:2379{number}" for number in NUMBERS)}
    server = Pod("kube-apiserver", NODE, with_flags(static_pod(node, "kube-apiserver")["spec"], flags), node)
    with contextlib.ExitStack() as at_the_end:
        for member in members:
            at_the_end.enter_context(contextlib.closing(member))
        join(members, etcd, node)
        at_the_end.enter_context(contextlib.closing(server)).start(kubernetes)
        server.wait_for("readinessProbe")
        administrator = Administrator(node)
        administrator.work("with three members of etcd")
        migrate(members, programs, node, administrator)
        administrator.work("after the migration to detcd")
        (leader,) = filter(leads, members)
        leader.close()
        administrator.work(f"after killing the leader {leader.name}")
        server.wait_for("readinessProbe")
        leader.start(programs)
        leader.wait_for("readinessProbe")
        administrator.work("after its restart")


def main(binary: Path, kubernetes: Path, etcd: Path, data: Path) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["ip", "address", "add", NODE, "dev", "lo"], check=True)
    programs, node = image(binary, data), data / "node"
    set_up(kubernetes / "kubeadm", node)
    alone(programs, node)
    survive_migration_and_leader_crash(programs, kubernetes, etcd, node)


if __name__ == "__main__":
    main(*(Path(argument).resolve() for argument in sys.argv[1:]))
