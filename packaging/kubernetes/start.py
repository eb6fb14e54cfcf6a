"""Starts the members of a StatefulSet on this machine, checks their probes, and performs a rolling update:

    unshare --net --mount python3 start.py BINARY MANIFEST DIR

The commands come from the manifest. Only what Kubernetes provides is emulated: each pod gets a loopback address, a new
one after its update, and a data directory under DIR. Pod names resolve through /etc/hosts. `unshare` keeps that file
and all ports private to this program.
"""

import re
import signal
import ssl
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

TIMEOUT_S = 60
NAMESPACE = "default"


class Pod:
    """A pod with one container, whose volumes and log are stored under `root`."""

    def __init__(self, name: str, address: str, spec: dict[str, Any], root: Path) -> None:
        self.name, self.address, self.root = name, address, root
        self.host = f"{name}.{spec.get('subdomain')}.{NAMESPACE}.svc"
        self.log = root / f"{name}.log"
        (self.container,) = spec["containers"]
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, programs: Path) -> None:
        """Runs the container's command, expanding variables as Kubernetes does."""
        fields = {"metadata.name": self.name, "metadata.namespace": NAMESPACE}
        variables: dict[str, str] = {}

        def expanded(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)

        for variable in self.container.get("env", []):
            given = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            variables[variable["name"]] = expanded(given)
        program, *flags = map(expanded, self.container["command"])
        here = {mount["mountPath"]: f"{self.root}{mount['mountPath']}" for mount in self.container["volumeMounts"]}
        for volume in here.values():
            Path(volume).mkdir(parents=True, exist_ok=True)
        # 0.0.0.0 is all that a pod has.
        for there, replaced in (here | {"0.0.0.0": self.address}).items():
            flags = [flag.replace(there, replaced) for flag in flags]
        with self.log.open("a") as log:
            self.process = subprocess.Popen([programs / program, *flags], stderr=log)

    def url(self, probe: str) -> str:
        asked = self.container[probe]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        scheme = asked.get("scheme", "HTTP").lower()
        return f"{scheme}://{asked.get('host', self.address)}:{ports[asked['port']]}{asked['path']}"

    def wait_for(self, probe: str) -> None:
        """Polls a probe until it returns 200. Like the kubelet, it accepts any certificate."""
        assert self.process, f"{self.name} was not started"
        url, tls = self.url(probe), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        end = time.monotonic() + TIMEOUT_S
        while True:
            try:
                with urllib.request.urlopen(url, timeout=5, context=tls) as answer:
                    print(f"{self.name}: {probe} {url} returns {answer.read().decode().strip()}")
                    return
            except OSError as error:
                if time.monotonic() > end or self.process.poll() is not None:
                    sys.exit(f"{self.log.read_text()[-2000:]}{self.name}: {probe} {url}: {error}")
            time.sleep(0.2)

    def stop(self) -> None:
        assert self.process, f"{self.name} was not started"
        self.process.terminate()
        assert self.process.wait(TIMEOUT_S) == -signal.SIGTERM, self.process.returncode

    def close(self) -> None:
        """Kills the process with SIGKILL if it is running."""
        if self.process:
            self.process.kill()
            self.process.wait()


def image(binary: Path, data: Path) -> Path:
    """Returns a new directory with the binary under both names that it has in the image."""
    programs = data / "bin"
    programs.mkdir()
    for name in ("detcd", "etcd"):
        (programs / name).symlink_to(binary)
    return programs


def pods(manifest: Path, data: Path) -> Iterator[Pod]:
    (described,) = (one for one in yaml.safe_load_all(manifest.read_text()) if one["kind"] == "StatefulSet")
    spec = described["spec"]["template"]["spec"] | {"subdomain": described["spec"]["serviceName"]}
    for number in range(described["spec"]["replicas"]):
        name = f"{described['metadata']['name']}-{number}"
        yield Pod(name, f"127.0.0.{number + 2}", spec, data / name)


def publish(members: list[Pod], hosts: Path) -> None:
    hosts.write_text("".join(f"{member.address} {member.host}\n" for member in members))


def main(binary: Path, manifest: Path, data: Path) -> None:
    members, programs = list(pods(manifest, data)), image(binary, data)
    hosts = data / "hosts"
    hosts.touch()
    subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    try:
        for count, member in enumerate(members, 1):
            publish(members[:count], hosts)
            member.start(programs)
            # A member lives while the others, and their names, are still to come.
            member.wait_for("livenessProbe")
        for member in members:
            member.wait_for("readinessProbe")
        # From the last to the first, as Kubernetes does it: the same name and data, at another address.
        for member in reversed(members):
            member.stop()
            member.address = member.address.replace("127.0.0.", "127.0.1.")
            publish(members, hosts)
            member.start(programs)
            member.wait_for("readinessProbe")
        for member in members:
            member.wait_for("readinessProbe")
        for member in members:
            member.stop()
    finally:
        for member in members:
            member.close()


if __name__ == "__main__":
    main(*(Path(argument).resolve() for argument in sys.argv[1:]))
