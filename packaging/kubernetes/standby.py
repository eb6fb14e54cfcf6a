"""Follows the section of README.md on a standby for a kubeadm control plane, with its commands:

    unshare --net --mount --pid --fork --kill-child --mount-proc python3 standby.py BINARY KUBERNETES ETCD DIR

The arguments are those of control_plane.py. Each of three nodes has a network namespace and its own files, so the
commands and kubeadm's pods run unchanged. The first node also has a kube-apiserver, which creates objects throughout.
"""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import yaml
from cluster import Object, eventually, run
from control_plane import Administrator, set_up, static_pod, with_flags
from pods import Pod, image

HERE = Path(__file__).resolve().parent
ADDRESSES = {"node-1": "192.0.2.10", "node-2": "192.0.2.11", "node-3": "192.0.2.12"}
BRIDGE = "nodes"
KUBELET_PERIOD_S = 1
COMMAND_TIMEOUT_S = 180


class Node:
    """A control-plane node. `images` has the directory of programs for each image name."""

    def __init__(self, name: str, data: Path, images: dict[str, Path]) -> None:
        self.name = name
        self.address = address = ADDRESSES[name]
        self.root = data / address
        self.images = images
        self.manifests = self.root / "etc/kubernetes/manifests"
        self.sandboxes = self.root / "var/lib/sandboxes"
        self.pods: dict[str, Pod] = {}
        self.sandboxes.mkdir(parents=True)
        (self.root / "root").mkdir()
        run(f"ip netns add {address}")
        run(f"ip link add {name} master {BRIDGE} up type veth peer name eth0 netns {address}")
        run(
            f"ip -netns {address} -batch -", text=f"link set lo up\nlink set eth0 up\naddress add {address}/24 dev eth0"
        )

    @contextlib.contextmanager
    def network(self) -> Iterator[None]:
        """Moves the calling thread into the node's network."""
        with open("/proc/thread-self/ns/net") as outside, open(f"/run/netns/{self.address}") as inside:
            os.setns(inside, os.CLONE_NEWNET)
            try:
                yield
            finally:
                os.setns(outside, os.CLONE_NEWNET)

    def read_manifests(self) -> dict[str, Object]:
        specs = {}
        for path in self.manifests.glob("*.yaml"):
            with contextlib.suppress(FileNotFoundError):
                pod = yaml.safe_load(path.read_text())
                specs[pod["metadata"]["labels"]["component"]] = pod["spec"]
        return specs

    def run_kubelet(self) -> None:
        """Notices a change of the manifests one period late, so it first restarts a container that was killed."""
        specs: dict[str, Object] = {}
        while True:
            for name in self.pods.keys() - specs.keys():
                self.pods.pop(name).close()
                (self.sandboxes / name).unlink()
            for name, spec in specs.items():
                pod = self.pods.get(name) or Pod(name, self.address, spec, self.root)
                if not pod.process or pod.process.poll() is not None:
                    self.start(pod)
            specs = self.read_manifests()
            time.sleep(KUBELET_PERIOD_S)

    def start(self, pod: Pod) -> None:
        with self.network():
            pod.start(self.images[pod.container["image"].partition(":")[0]])
        assert pod.process
        (self.sandboxes / pod.name).write_text(f"{pod.process.pid}\n")
        self.pods[pod.name] = pod

    def wait_for(self, name: str) -> None:
        """Waits until the pod passes all its probes."""
        eventually(f"{name} on {self.name}", lambda: name in self.pods)
        with self.network():
            for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
                self.pods[name].wait_for(probe)

    def process_id(self, name: str) -> str:
        return (self.sandboxes / name).read_text()


class Operator:
    """Runs the commands of README.md on the first node, each block in a new shell."""

    def __init__(self, node: Node) -> None:
        self.node = node
        readme = HERE.with_name("README.md").read_text()
        section = readme.partition("\n### A standby for a kubeadm control plane\n")[2].partition("\n### ")[0]
        self.settings, *self.blocks = section.split("```")[1::2]
        for name in ("standby.yaml", "stop-pod"):
            shutil.copy(HERE / name, node.root / "root")

    def shell(self, commands: str) -> str:
        """Returns both outputs, or raises a ChildProcessError with them."""
        ssh = ["ssh", "-o", "BatchMode=yes", f"root@{self.node.address}", f"set -e\n{self.settings}{commands}"]
        done = subprocess.run(
            ssh,
            input="",
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        if done.returncode:
            raise ChildProcessError(f"{commands}\n{done.stdout}")
        return done.stdout

    def follow(self, words: str) -> str:
        """Runs the one block that has these words."""
        (block,) = (block for block in self.blocks if words in block)
        return self.shell(block)

    def fail_to_follow(self, words: str, expected: str) -> None:
        try:
            said = self.follow(words)
        except ChildProcessError as error:
            assert expected in str(error), error
        else:
            raise AssertionError(f"`{words}` did not fail: {said}")

    def members(self) -> list[tuple[str, list[str], list[str]]]:
        listed = json.loads(self.shell("etcdctl --endpoints 127.0.0.1:2379 member list --write-out json"))["members"]
        return sorted((member["name"], member["peerURLs"], member["clientURLs"]) for member in listed)


def found(nodes: list[Node], kubeadm: Path, operator: Operator) -> None:
    """Sets up the nodes as `kubeadm init` and `kubeadm join` do. Only the first one keeps its kube-apiserver."""
    first, *others = nodes
    set_up(kubeadm, first.root, first.name, first.address)
    threading.Thread(target=first.run_kubelet, daemon=True).start()
    first.wait_for("etcd")
    for node in others:
        pki = Path("etc/kubernetes/pki/etcd")
        (node.root / pki).mkdir(parents=True)
        for name in ("ca.crt", "ca.key"):
            shutil.copy(first.root / pki / name, node.root / pki)
        set_up(kubeadm, node.root, node.name, node.address)
        (node.manifests / "kube-apiserver.yaml").unlink()
        join(node, operator)
    first.wait_for("kube-apiserver")


def join(node: Node, operator: Operator) -> None:
    add = f"etcdctl --endpoints 127.0.0.1:2379 member add {node.name} --peer-urls https://{node.address}:2380"
    eventually(f"adding {node.name}", lambda: operator.shell(add))
    cluster = ",".join(f"{name}=https://{address}:2380" for name, address in ADDRESSES.items() if name <= node.name)
    pod = static_pod(node.root, "etcd")
    pod["spec"] = with_flags(pod["spec"], {"--initial-cluster": cluster, "--initial-cluster-state": "existing"})
    (node.manifests / "etcd.yaml").write_text(yaml.dump(pod))
    threading.Thread(target=node.run_kubelet, daemon=True).start()
    node.wait_for("etcd")


class Recipe:
    """The steps of README.md, each with what must hold afterwards."""

    def __init__(self, nodes: list[Node], operator: Operator) -> None:
        self.nodes = nodes
        self.operator = operator
        self.members = operator.members()
        self.manifests = [(node.manifests / "etcd.yaml").read_text() for node in nodes]

    def expect_kubeadm_pods(self, image_name: str) -> None:
        """kubeadm must find the pods and members that it has set up, with only this image in place of etcd's."""
        for node, original in zip(self.nodes, self.manifests):
            node.wait_for("etcd")
            running = node.pods["etcd"].container["image"]
            assert running.startswith(f"{image_name}:"), running
            assert (node.manifests / "etcd.yaml").read_text() == re.sub("image: .*", f"image: {running}", original)
        eventually("the members that kubeadm has set up", lambda: self.operator.members() == self.members)

    def start_standby(self) -> None:
        self.operator.follow("standby.yaml")
        for node in self.nodes:
            node.wait_for("detcd-standby")
        eventually("equal hashes", lambda: "hashes were equal" in self.operator.follow("endpoint status"))
        eventually("the dry run", lambda: self.operator.follow("--dry-run"))

    def try_to_skip_the_takeover(self) -> None:
        self.operator.fail_to_follow("make_permanent", "unhealthy")
        self.expect_kubeadm_pods("registry.k8s.io/etcd")

    def call_off(self) -> None:
        """The stop command misses one node, so etcd is left without a quorum."""
        nologin = self.nodes[-1].root / "etc/nologin"
        nologin.touch()
        self.operator.fail_to_follow("--stop-command", "refuses the login")
        nologin.unlink()
        self.operator.fail_to_follow("--undo\n", "start the source")
        self.operator.follow("--undo;")
        self.expect_kubeadm_pods("registry.k8s.io/etcd")
        eventually("the dry run", lambda: self.operator.follow("--dry-run"))

    def take_over(self) -> None:
        standbys = [node.process_id("detcd-standby") for node in self.nodes]
        self.operator.follow("--stop-command")
        for node, standby in zip(self.nodes, standbys):
            assert "etcd" not in node.pods, f"{node.name} still has etcd"
            node.wait_for("detcd-standby")
            assert node.process_id("detcd-standby") == standby, f"the standby on {node.name} was restarted"

    def restart_promoted_member(self) -> None:
        """The kube-apiserver knows only etcd's loopback URL, on which the member must listen again."""
        node = self.nodes[0]
        killed = node.process_id("detcd-standby")
        os.kill(int(killed), signal.SIGKILL)
        eventually("the restart", lambda: node.process_id("detcd-standby") != killed)
        node.wait_for("detcd-standby")

    def make_permanent(self) -> None:
        self.operator.follow("make_permanent")
        self.expect_kubeadm_pods("detcd")

    def go_back(self) -> None:
        self.operator.follow("detcd migrate")
        self.expect_kubeadm_pods("registry.k8s.io/etcd")


def main(binary: Path, kubernetes: Path, etcd: Path, data: Path) -> None:
    assert os.getpid() == 1, "the pods must end with the PID namespace"
    run("mount -t tmpfs none /run")
    run("ip -batch -", text=f"link add {BRIDGE} up type bridge\naddress add 192.0.2.1/24 dev {BRIDGE}")
    programs = image(binary, data)
    os.environ.update(NODES_DIR=str(data), PATH=f"{HERE}/stand-ins:{programs}:{etcd}:{os.environ['PATH']}")
    images = {"detcd": programs, "registry.k8s.io/etcd": etcd, "registry.k8s.io/kube-apiserver": kubernetes}
    nodes = [Node(name, data, images) for name in ADDRESSES]
    operator = Operator(nodes[0])
    found(nodes, kubernetes / "kubeadm", operator)
    administrator, recipe = Administrator(nodes[0].root), Recipe(nodes, operator)
    steps = [
        recipe.start_standby,
        recipe.try_to_skip_the_takeover,
        recipe.call_off,
        recipe.take_over,
        recipe.restart_promoted_member,
        recipe.go_back,
        recipe.start_standby,
        recipe.take_over,
        recipe.make_permanent,
        recipe.go_back,
    ]
    for step in steps:
        with administrator.writing():
            step()
        administrator.work(f"after {step.__name__}")
    print(f"none of {len(administrator.created)} objects or events is lost")


if __name__ == "__main__":
    main(*(Path(argument).resolve() for argument in sys.argv[1:]))
