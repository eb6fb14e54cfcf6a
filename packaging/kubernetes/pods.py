"""Runs a static pod's container as a process, with the command and probes of its manifest."""

import signal
import ssl
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

TIMEOUT_S = 60


class Pod:
    """A pod with one container. Its volumes and its log are under `root`."""

    def __init__(self, name: str, address: str, spec: dict[str, Any], root: Path) -> None:
        self.name = name
        self.address = address
        self.root = root
        self.log = root / f"{name}.log"
        (self.container,) = spec["containers"]
        self.process: subprocess.Popen[bytes] | None = None

    def path_of(self, mount: dict[str, str]) -> str:
        path = Path(f"{self.root}{mount['mountPath']}")
        path.mkdir(parents=True, exist_ok=True)
        return str(path)

    def start(self, programs: Path) -> None:
        program, *flags = self.container["command"]
        here = {mount["mountPath"]: self.path_of(mount) for mount in self.container.get("volumeMounts", [])}
        # 0.0.0.0 is all that a pod has.
        for there, replaced in (here | {"0.0.0.0": self.address}).items():
            flags = [flag.replace(there, replaced) for flag in flags]
        self.root.mkdir(exist_ok=True)
        with self.log.open("a") as log:
            self.process = subprocess.Popen([programs / program, *flags], env={}, stderr=log)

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
                urllib.request.urlopen(url, timeout=5, context=tls).close()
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
