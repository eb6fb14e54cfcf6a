"""A real Kubernetes control plane with CoreDNS. It needs network, mount and PID namespaces of its own."""

import http.client
import json
import os
import secrets
import ssl
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

Object = dict[str, Any]

ADDRESS = "10.77.0.1"
BRIDGE = "pods"
TIMEOUT_S = 240


def run(command: str, *arguments: object, text: str | None = None) -> str:
    """Runs the words of `command` with further arguments, and returns the output."""
    words = [*command.split(), *map(str, arguments)]
    done = subprocess.run(words, input=text, capture_output=True, text=True, check=False)
    if done.returncode:
        raise ChildProcessError(f"{' '.join(words)}: {done.stderr}")
    return done.stdout


def eventually(what: str, is_done: Callable[[], object]) -> None:
    """Waits for a condition. A failed request counts as not yet."""
    end = time.monotonic() + TIMEOUT_S
    cause = None
    while time.monotonic() < end:
        try:
            if is_done():
                return
        except OSError as error:
            cause = error
        time.sleep(1)
    raise AssertionError(f"timed out: {what}") from cause


def fetch(
    address: str, path: str, body: object = None, tls: ssl.SSLContext | None = None, method: str = "", **headers: str
) -> bytes:
    """Sends one request with a JSON body, or a GET. Any failure is an OSError."""
    plain = http.client.HTTPConnection(address, timeout=10)
    connection = http.client.HTTPSConnection(address, timeout=10, context=tls) if tls else plain
    headers["Content-Type"] = "application/merge-patch+json" if method == "PATCH" else "application/json"
    try:
        text = None if body is None else json.dumps(body)
        connection.request(method or ("POST" if text else "GET"), path, text, headers)
        response = connection.getresponse()
        answer = response.read()
    except http.client.HTTPException as error:
        raise OSError(error) from error
    finally:
        connection.close()
    if response.status >= 300:
        raise OSError(f"{address}{path}: {response.status} {answer[:300]!r}")
    return answer


def certify(folder: Path, ca: Path | None = None, names: str = "") -> Path:
    """Creates the files of a TLS Secret, or of a new CA."""
    folder.mkdir(parents=True)
    new = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 1 -subj /O={folder.name}"
    leaf = f"basicConstraints=CA:FALSE -addext subjectAltName={names} -CA {ca}/tls.crt -CAkey {ca}/tls.key"
    run(f"{new} -keyout {folder}/tls.key -out {folder}/tls.crt -addext {leaf if ca else 'keyUsage=keyCertSign'}")
    (folder / "ca.crt").write_text(((ca or folder) / "tls.crt").read_text())
    return folder


class Cluster:
    """Its processes end with the PID namespace. kubectl and helm find it through the environment."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.token = secrets.token_hex()
        pki = certify(folder / "api", certify(folder / "api-ca"), f"IP:{ADDRESS}")
        self.tls = ssl.create_default_context(cafile=pki / "ca.crt")
        run("mount -t tmpfs none /run")
        bridge = f"link add {BRIDGE} address 02:77:00:00:00:01 up type bridge"
        run("ip -batch -", text=f"link set lo up\n{bridge}\naddress add {ADDRESS}/16 dev {BRIDGE}")
        (folder / "tokens").write_text(f"{self.token},admin,1,system:masters")
        config = folder / "kubeconfig"
        os.environ.update(KUBECONFIG=str(config), HOME=str(folder), NO_PROXY="*", no_proxy="*")
        run(f"kubectl config set-cluster test --server=https://{ADDRESS} --certificate-authority={pki}/ca.crt")
        run(f"kubectl config set-credentials test --token={self.token}")
        run("kubectl config set-context test --cluster=test --user=test")
        run("kubectl config use-context test")
        self.start("etcd --unsafe-no-fsync")
        self.start(
            f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address={ADDRESS} --secure-port=443
            --tls-cert-file={pki}/tls.crt --tls-private-key-file={pki}/tls.key --token-auth-file=tokens
            --authorization-mode=RBAC --service-cluster-ip-range=10.78.0.0/16 --service-account-issuer=test
            --service-account-key-file={pki}/tls.crt --service-account-signing-key-file={pki}/tls.key"""
        )
        eventually("the kube-apiserver", lambda: run("kubectl get --raw /readyz"))
        common = f"--kubeconfig={config} --leader-elect=false --secure-port=0"
        self.start(f"kube-scheduler {common}")
        # The nodes send no heartbeats.
        self.start(
            f"""kube-controller-manager {common} --root-ca-file={pki}/ca.crt --flex-volume-plugin-dir={folder}/plugins
            --controllers=*,-node-lifecycle-controller --pvclaimbinder-sync-period=2s"""
        )
        (folder / "Corefile").write_text(f". {{\nkubernetes cluster.local {{\nkubeconfig {config} test\n}}\n}}\n")
        self.start("coredns")

    def start(self, command: str) -> None:
        words = command.split()
        with (self.folder / f"{words[0]}.log").open("w") as log:
            subprocess.Popen(words, cwd=self.folder, stdout=log, stderr=log)

    def call(self, path: str, body: Object | None = None, method: str = "") -> Object:
        """Calls the core API as an administrator."""
        answer = fetch(ADDRESS, f"/api/v1/{path}", body, self.tls, method, Authorization=f"Bearer {self.token}")
        result: Object = json.loads(answer)
        return result
