"""Runs the pods and hooks of the Helm chart as processes, through a cluster's whole lifetime, under a writer:

    unshare --net --mount python3 chart.py BINARY HELM DIR

Commands, variables, Secrets and probes come from the rendered chart. This program plays Helm, the StatefulSet
controller and the kubelet: each new pod gets a new loopback address, its name resolves through /etc/hosts, and a
container that exits is restarted. It cannot show scheduling, disruption budgets, security contexts, cgroup limits,
failing probes, real DNS or volumes.
"""

import base64
import contextlib
import http.client
import itertools
import json
import os
import shutil
import ssl
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import yaml
from pods import NAMESPACE, TIMEOUT_S, Pod, image

HELM = Path(__file__).parent.with_name("helm")
DOMAIN = f"detcd-members.{NAMESPACE}.svc"
Object = dict[str, Any]


def render(helm: Path, *arguments: str) -> list[Object]:
    command = [str(helm), "template", "detcd", f"{HELM}/detcd", f"--values={HELM}/test-values.yaml", *arguments]
    return [one for one in yaml.safe_load_all(subprocess.check_output(command)) if one]


def create_secrets(sources: Path) -> None:
    texts = {"passwords/root": "r", "passwords/app": "a", "master-key/key": os.urandom(32).hex(), "aws/AWS_REGION": "x"}
    for name, text in (texts | {"tls/ca.crt": ""}).items():
        (sources / name).parent.mkdir(parents=True, exist_ok=True)
        (sources / name).write_text(text)
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 1"
    leaf = f"-addext subjectAltName=DNS:*.{DOMAIN} -addext basicConstraints=CA:FALSE -CA ca.crt -CAkey ca.key"
    authority = "-subj /CN=ca -addext keyUsage=keyCertSign -keyout ca.key -out ca.crt"
    for command in (f"{new} {authority}", f"{new} {leaf} -subj /O=detcd -keyout tls.key -out tls.crt"):
        subprocess.run(command.split(), cwd=sources / "tls", check=True, capture_output=True)


def eventually(what: str, is_done: Callable[[], bool]) -> None:
    end = time.monotonic() + TIMEOUT_S
    while not is_done():
        assert time.monotonic() < end, f"timed out: {what}"
        time.sleep(0.1)


class Release:
    """A Helm release, with the controllers that act on it."""

    def __init__(self, helm: Path, programs: Path, data: Path) -> None:
        self.helm, self.programs, self.data = helm, programs, data
        self.values: dict[str, object] = {}
        self.pods: dict[int, Pod] = {}
        self.spec: Object = {}
        self.addresses = (f"127.0.{number // 250}.{number % 250 + 2}" for number in itertools.count())
        self.lock = threading.RLock()

    def restart_exited(self) -> None:
        with self.lock:
            for pod in self.pods.values():
                if pod.process and pod.process.poll() is not None:
                    pod.start(self.programs)

    def create(self, number: int) -> None:
        name = f"detcd-{number}"
        with self.lock:
            self.pods[number] = Pod(name, next(self.addresses), self.spec, self.data / name, self.data / "sources")
            # Unlike a DNS server, the file would be empty for a moment if it were truncated.
            with (self.data / "hosts").open("r+") as hosts:
                hosts.write("".join(f"{pod.address} {pod.name}.{DOMAIN}\n" for pod in self.pods.values()).ljust(999))
            self.pods[number].start(self.programs)

    def delete(self, *numbers: int) -> None:
        with self.lock:
            processes = [process for number in numbers if (process := self.pods.pop(number).process)]
        for process in processes:
            process.terminate()
        for process in processes:
            process.wait(TIMEOUT_S)

    def replace_volume(self, number: int) -> None:
        self.delete(number)
        shutil.rmtree(self.data / f"detcd-{number}/var")
        self.create(number)
        self.wait_ready()

    def uninstall(self) -> None:
        """Deletes the pods and their volumes."""
        self.delete(*self.pods)
        for volume in self.data.glob("detcd-*/var"):
            shutil.rmtree(volume)

    def wait_ready(self) -> None:
        for pod in list(self.pods.values()):
            for probe in ("startupProbe", "readinessProbe", "livenessProbe"):
                pod.wait_for(probe, is_restarted=True)

    def run_hooks(self, objects: list[Object], hook: str) -> None:
        for job in (one for one in objects if hook in one["metadata"].get("annotations", {}).get("helm.sh/hook", "")):
            pod = Pod("job", "127.0.0.1", job["spec"]["template"]["spec"], self.data / "job", self.data / "sources")
            with contextlib.closing(pod):
                pod.start(self.programs)
                assert pod.process and pod.process.wait(TIMEOUT_S) == 0, pod.log.read_text()

    def apply(self, kind: str, values: dict[str, object]) -> None:
        """Installs or upgrades, without waiting between the hooks, as Helm does by default."""
        self.values |= values
        settings = [f"--set={name}={value}" for name, value in self.values.items()]
        objects = render(self.helm, *settings, *["--is-upgrade"] * (kind == "upgrade"))
        (spec,) = (one["spec"] for one in objects if one["kind"] == "StatefulSet")
        self.run_hooks(objects, f"pre-{kind}")
        outdated = [] if self.spec == spec["template"]["spec"] else sorted(self.pods, reverse=True)
        self.spec = spec["template"]["spec"]
        self.delete(*(number for number in self.pods if number >= spec["replicas"]))
        for number in range(spec["replicas"]):
            if number not in self.pods:
                self.create(number)
        self.run_hooks(objects, f"post-{kind}")
        self.wait_ready()
        for number in outdated:
            self.delete(number)
            self.create(number)
            self.wait_ready()


class Client:
    """Writes as the chart's user, to each pod in turn."""

    def __init__(self, release: Release) -> None:
        tls = release.data / "sources/tls"
        self.tls = ssl.create_default_context(cafile=tls / "ca.crt")
        self.tls.load_cert_chain(tls / "tls.crt", tls / "tls.key")
        self.release, self.token, self.count = release, "", 0
        self.acknowledged: list[str] = []

    def call(self, number: int, path: str, body: Object) -> Object | None:
        url = f"https://detcd-{number}.{DOMAIN}:2379/v3/"

        def post(path: str, body: Object, headers: dict[str, str]) -> Object:
            request = urllib.request.Request(url + path, json.dumps(body).encode(), headers)
            with urllib.request.urlopen(request, timeout=2, context=self.tls) as response:
                result: Object = json.load(response)
            return result

        try:
            self.token = self.token or post("auth/authenticate", {"name": "app", "password": "a"}, {})["token"]
            return post(path, body, {"Authorization": self.token})
        except (OSError, http.client.HTTPException):
            self.token = ""
            return None

    def write(self) -> None:
        self.count += 1
        key = base64.b64encode(f"/app/{self.count}".encode()).decode()
        if self.call(self.count % max(1, len(self.release.pods)), "kv/put", {"key": key}):
            self.acknowledged.append(key)

    def check(self, step: str) -> None:
        """Checks that writes go on, and that each pod has all of them and knows exactly the pods as members."""
        count = len(self.acknowledged) + 10
        eventually(f"{step}: writes", lambda: len(self.acknowledged) >= count)
        due, names = set(self.acknowledged), sorted(pod.name for pod in self.release.pods.values())

        def is_right(number: int) -> bool:
            found = self.call(number, "kv/range", {"key": "L2FwcC8=", "range_end": "L2FwcDA=", "keys_only": True})
            listed = self.call(number, "cluster/member/list", {})
            if not found or not listed:
                return False
            lost = due - {kv["key"] for kv in found.get("kvs", [])}
            assert not lost, f"{step}: detcd-{number} lacks {len(lost)} acknowledged writes"
            return sorted(member.get("name", "") for member in listed["members"]) == names

        eventually(f"{step}: the members", lambda: all(map(is_right, self.release.pods)))
        assert not self.call(0, "kv/put", {"key": "L3NoYXJlZC8="}), "the user may only read /shared/"
        print(f"==== {step}: {len(names)} members have all {len(due)} acknowledged writes")


def exercise(release: Release, client: Client) -> None:
    release.apply("install", {})
    client.check("installed")
    for replicas in (5, 3, 5):
        before = release.pods[0].process
        release.apply("upgrade", {"replicas": replicas})
        assert release.pods[0].process is before, "scaling restarts no other member"
        client.check(f"scaled to {replicas}")
    release.apply("upgrade", {"bootstrap": "false"})
    client.check("rolling update")
    for number in (0, 4):
        release.replace_volume(number)
        client.check(f"detcd-{number} lost its volume")
    release.delete(*release.pods)
    for number in range(5):
        release.create(number)
    release.wait_ready()
    client.check("all pods deleted")
    release.uninstall()
    release.apply("install", {"replicas": 3, "bootstrap": "true", "restore.from": "/archive"})
    client.check("restored from the archive")
    release.uninstall()
    client.acknowledged = []
    release.apply("install", {"replicas": 1, "founders": 1, "restore.from": ""})
    release.apply("upgrade", {"replicas": 3, "bootstrap": "false"})
    release.replace_volume(0)
    client.check("a sole founder lost its volume")


def main(binary: Path, helm: Path, data: Path) -> None:
    (data / "hosts").touch()
    subprocess.run(["mount", "--bind", data / "hosts", "/etc/hosts"], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    create_secrets(data / "sources")
    release, is_done = Release(helm, image(binary, data), data), threading.Event()
    client = Client(release)

    def repeat(step: Callable[[], None], pause_s: float) -> None:
        while not is_done.wait(pause_s):
            step()

    threads = [threading.Thread(target=repeat, args=it) for it in ((client.write, 0.02), (release.restart_exited, 0.5))]
    for thread in threads:
        thread.start()
    try:
        exercise(release, client)
    finally:
        is_done.set()
        for thread in threads:
            thread.join()
        for pod in release.pods.values():
            pod.close()


if __name__ == "__main__":
    main(*(Path(argument).resolve() for argument in sys.argv[1:]))
