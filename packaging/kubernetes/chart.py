"""Tests the Helm chart with real controllers, under a writer:

    unshare --net --mount --pid --fork --mount-proc python3 chart.py BINARY DIR CASE...

A case is a seed, which draws five steps, or `quorum`, `values`, `upgrade` or `plain`. The PATH must have etcd, helm,
kubectl, coredns and the programs of the control plane. All logs are in DIR.
"""

import argparse
import concurrent.futures
import contextlib
import json
import random
import shutil
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path

from cluster import Cluster, eventually, fetch
from kubelet import Kubelet
from release import DEPLOYERS, SELECTOR, Client, Release, encode

STEPS = 5
REPLICAS_MAX = 5
FROM_RELEASED = {"upgrade", "plain"}


def fails(action: Callable[[], object], text: str) -> bool:
    try:
        action()
    except OSError as error:
        return text in str(error)
    return False


def take_step(release: Release, draw: random.Random) -> str:
    """Takes a step that keeps a quorum of the volumes, and returns its name."""
    before = release.values
    count = release.replicas
    other = draw.choice([number for number in range(1, REPLICAS_MAX + 1) if number != count])
    kinds = ["scale", "upgrade", "rejected upgrade", "missing image", "rollback", "reinstall", "deleted pods"]
    match kind := draw.choice(kinds + ["lost volumes"] * (count >= 3)):
        case "scale":
            staying = {pod for pod in release.pods() if int(pod.metadata["name"][-1]) < other}
            release.scale(other)
            eventually("scaling", release.is_rolled_out)
            assert staying <= set(release.pods()), "scaling restarts no other pod"
        case "upgrade":
            release.apply(replicas=other, podAnnotations={"change": str(draw.random())})
        case "rejected upgrade":
            assert fails(lambda: release.apply(replicas=other, storage={"size": "16Gi"}), "Forbidden")
            release.roll_back(before)
        case "missing image":
            release.apply(replicas=other, image={"tag": "missing"})
            time.sleep(draw.uniform(5, 15))
            release.roll_back(before)
            # As the manual says. The controller replaces no pod while another is not ready.
            broken = [pod.metadata["name"] for pod in release.pods() if pod.container["image"].endswith("missing")]
            for name in broken:
                release.kubectl(f"delete pod --ignore-not-found {name}")
        case "rollback":
            release.apply(replicas=other)
            time.sleep(draw.uniform(0, 10))
            release.roll_back(before)
        case "reinstall":
            release.uninstall()
            release.apply(replicas=draw.randint(count // 2 + 1, REPLICAS_MAX))
        case "deleted pods":
            release.delete(draw.sample(range(count), draw.randint(1, count)))
        case "lost volumes":
            release.delete(draw.sample(range(count), (count - 1) // 2), with_volumes=True)
    return kind


def sequence(release: Release, client: Client, seed: int) -> None:
    draw = random.Random(seed)
    release.apply(replicas=draw.randint(1, REPLICAS_MAX))
    client.check(f"installed by {release.deployer}")
    for _ in range(STEPS):
        client.check(take_step(release, draw))
    assert client.histories, "no pod has named its cluster"


def quorum(release: Release, client: Client) -> None:
    """Without a quorum of the pods or volumes, no pod is ready, and the advice in the log works."""

    def check_advice(text: str) -> None:
        eventually(text, lambda: any(text in pod.log.read_text() for pod in release.pods()))
        assert len(release.pods()) == release.replicas and not any(pod.probe() for pod in release.pods())
        print(f"{release.namespace}: no pod is ready, and one logs: {text}")

    release.apply()
    client.check("installed")
    change = f"upgrade detcd {release.chart} --reuse-values --set replicas=1,serviceAccountName=another"
    assert fails(lambda: release.helm(change), "would lose its Role")
    release.uninstall()
    release.apply(replicas=1)
    check_advice("scale back to 3")
    release.scale(3)
    client.check("scaled back")
    release.uninstall()
    release.kubectl("delete pvc data-detcd-0 data-detcd-1")
    release.apply()
    check_advice("2 of the voters have lost their data")
    release.uninstall()
    release.kubectl(f"delete pvc {SELECTOR}")
    client.histories.clear()
    release.apply(replicas=2, restore={"from": "/archive"})
    client.check("restored from the archive")
    release.apply(replicas=2, restore={"from": ""}, archive={"url": ""})
    client.check("without the archive")
    release.scale(0)
    eventually("the pods end", lambda: not release.pods())
    release.kubectl(f"delete pvc {SELECTOR}")
    release.scale(2)
    check_advice("the ConfigMap of --statefulset-record has the incarnation ID")


def values(release: Release, client: Client) -> None:
    """Users follow the values, an application is no peer, and data that was moved aside does not pile up."""
    release.apply(replicas=1, networkPolicy={"enabled": True}, commonLabels={"team": "a"})
    client.check("installed")
    (pod,) = release.pods()
    assert fails(lambda: fetch(f"{pod.address}:2380", "/members", tls=client.tls), "")
    eventually("the rejection", lambda: "none of the allowed host names" in pod.log.read_text())
    put = {"key": encode("/shared/")}
    assert fails(lambda: client.call(pod, "kv/put", put), "permission denied")
    app = {"name": "app", "readwrite": ["/app/"], "read": ["/shared/"]}
    release.apply(auth={"users": [app, {"name": "new", "write": ["/shared/"]}]})
    release.kubectl("patch secret passwords --patch", json.dumps({"stringData": {"new": "n", "root": "changed"}}))
    eventually("the new user", lambda: client.call(pod, "kv/put", put, "new", "n"))
    eventually("root's password", lambda: client.call(pod, "auth/user/list", {}, "root", "changed"))
    release.apply(auth={"users": [app]})
    eventually("the deletion", lambda: "new" not in client.call(pod, "auth/user/list", {}, "root", "changed")["users"])
    for replicas in (2, 1, 2, 1, 2):
        release.scale(replicas)
        client.check("scaled")
    volume = release.kubelet.volumes / release.kubectl("get pvc data-detcd-1 --output=jsonpath={.spec.volumeName}")
    # With encryption at rest, the newest directory goes too.
    eventually("pruning", lambda: not any(it.match("lost-*") for it in (volume / "default/member/wal").iterdir()))
    release.apply(tls={"clientCertAuth": False}, podSecurityContext={"runAsGroup": 1000})
    client.tls = client.tls_without_certificate()
    client.check("without client certificates")


def upgrade(release: Release, client: Client, chart: Path) -> None:
    """A release of the last version upgrades with its values, rolls back, and shrinks only afterwards."""
    hold = "--set extraArgs={--bcrypt-cost=4,--hold-cluster-version}"
    command = f"upgrade detcd {release.chart} --reuse-values {hold} --set image.tag=current,minReadySeconds=0"
    release.chart = chart
    release.values = {"replicas": 3}
    release.apply(image={"tag": "released"})
    # That chart enables authentication late.
    eventually("a login", lambda: client.acknowledged)
    client.anonymous_writes = 0
    client.check("installed")
    assert fails(lambda: release.helm(f"{command},replicas=1"), "shrink once all pods are new")
    for step in (command, "rollback detcd", command):
        release.helm(step)
        client.check(step.split()[0])
    release.helm(f"{command},replicas=1")
    release.values["replicas"] = 1
    client.check("shrunk")


def plain(release: Release, client: Client, chart: Path) -> None:
    """A release with passwords and without TLS upgrades, and then grows."""
    current = release.chart
    release.chart = chart
    release.values = {"replicas": 3, "tls": {"clientSecret": "", "peerSecret": ""}}
    client.tls = None
    release.apply(image={"tag": "released"})
    eventually("a login", lambda: client.acknowledged)
    client.anonymous_writes = 0
    client.check("installed")
    release.chart = current
    release.apply(image={"tag": "current"}, minReadySeconds=0)
    client.check("upgraded")
    release.scale(4)
    client.check("grown")


def run_case(kubelet: Kubelet, case: str, released: Path) -> bool:
    release = Release(kubelet, f"case-{case}", DEPLOYERS[int(case) % len(DEPLOYERS) if case.isdigit() else 0])
    try:
        with contextlib.closing(Client(release)) as client:
            if case.isdigit():
                sequence(release, client, int(case))
            elif case in FROM_RELEASED:
                {"upgrade": upgrade, "plain": plain}[case](release, client, released / "packaging/helm/detcd")
            else:
                {"quorum": quorum, "values": values}[case](release, client)
        release.uninstall()
    except AssertionError, OSError:
        print(f"{release.namespace}: FAILED\n{traceback.format_exc()}{release.kubectl('get pods')}")
        for log in kubelet.cluster.folder.glob(f"{release.namespace}.*.log"):
            print(f"{log.name}: {log.read_text()[-2000:]}")
        return False
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("dir", type=Path)
    parser.add_argument("cases", nargs="+")
    parser.add_argument("--released", type=Path, help="the source tree of 0.3.0, with its binary `detcd` at the top")
    given = parser.parse_args()
    if FROM_RELEASED.intersection(given.cases) and not given.released:
        parser.error("upgrade and plain require --released")
    folder = given.dir.resolve()
    for tag, binary in {"current": given.binary, "released": given.released and given.released / "detcd"}.items():
        if binary:
            (folder / f"images/detcd:{tag}").mkdir(parents=True)
            shutil.copy(binary, folder / f"images/detcd:{tag}/detcd")
    kubelet = Kubelet(Cluster(folder), folder / "images")
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        results = list(pool.map(lambda case: run_case(kubelet, case, given.released), given.cases))
    print(f"{sum(results)} of {len(results)} cases have passed")
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
