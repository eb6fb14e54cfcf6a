"""Three nodes run an HA loop on Patroni's DCS layer, without PostgreSQL:

    pip install 'patroni[etcd3]==4.1.6' 'psycopg[binary]'
    detcd-sim serve --ready-on-begin -- python3 patroni_failover.py

No node stays the primary through a whole cycle in which another has the leader key. After the faults, there is one
primary, and all nodes know it and each other. The first invariant counts cycles rather than seconds, because `serve`
ends a long lease early, as if its holder had been paused.
"""

import argparse
import logging
from typing import Any

from harness import Harness, Violation, run
from patroni import dcs, exceptions  # type: ignore[import-not-found, import-untyped, unused-ignore]

NAMES = {"pg1", "pg2", "pg3"}
LOOP_SECONDS = 1


def connect(endpoints: str, **settings: object) -> Any:
    """Returns a `patroni.dcs.etcd3.Etcd3` with Patroni's default TTL and timeout."""
    hosts = endpoints.replace("http://", "").split(",")
    times = {"ttl": 30, "retry_timeout": 10, "loop_wait": LOOP_SECONDS}
    return dcs.get_dcs({"scope": "shop", "etcd3": {"hosts": hosts}, **times, **settings})


class Node:
    def __init__(self, name: str, endpoints: str, has_bug: bool) -> None:
        self.name = name
        self.has_bug = has_bug
        self.dcs = connect(endpoints, name=name)
        # A node reads a cache that a watch feeds. The check needs linearizable reads, which patronictl's client makes.
        self.ctl = connect(endpoints, name="", patronictl=True)
        self.is_primary = False
        self.rival_revision: str | None = None

    def run_cycle(self) -> None:
        try:
            self.is_primary = self.take_or_keep_lead()
            self.dcs.touch_member({"role": "primary" if self.is_primary else "replica"})
        except exceptions.DCSError:
            self.is_primary = False
        if self.is_primary:
            self.check_primary()
        self.dcs.watch(None, LOOP_SECONDS)

    def take_or_keep_lead(self) -> bool:
        cluster = self.dcs.get_cluster()
        if self.has_bug and self.is_primary:
            # The mistake: "touch_member refreshes my lease, so I still lead". It silently replaces an expired lease.
            return True
        if cluster.is_unlocked():
            return bool(self.dcs.attempt_to_acquire_leader())
        return bool(cluster.leader.name == self.name and self.dcs.update_leader(cluster, None))

    def check_primary(self) -> None:
        """Fails if another node has the leader key, and it is unchanged since the check of an earlier cycle."""
        try:
            leader = self.ctl.get_cluster().leader
        except exceptions.DCSError:
            return
        if leader and leader.name != self.name:
            if leader.version == self.rival_revision:
                raise Violation(f"split brain: {self.name} is a primary, but {leader.name} is the leader")
            self.rival_revision = leader.version

    def knows(self, primary: str) -> bool:
        """Whether the last cycle saw this leader and all members."""
        cluster = self.dcs.cluster
        return bool(cluster and cluster.leader_name == primary and {each.name for each in cluster.members} == NAMES)


def agree(nodes: list[Node]) -> bool:
    primaries = [node.name for node in nodes if node.is_primary]
    return len(primaries) == 1 and all(node.knows(primaries[0]) for node in nodes)


def test(harness: Harness, has_bug: bool) -> None:
    logging.basicConfig(
        filename=harness.folder / "patroni.log", level=logging.INFO, format="%(asctime)s %(threadName)s %(message)s"
    )
    nodes = [Node(name, harness.endpoints, has_bug) for name in sorted(NAMES)]
    for node in nodes:
        harness.repeat(node.run_cycle)
    harness.wait_until("all nodes know the first primary", lambda: agree(nodes))
    harness.undergo_faults()
    # Only cycles after the faults count.
    for node in nodes:
        node.dcs.reset_cluster()
    claim = "there is one primary, and all nodes know it and each other"
    harness.wait_until(claim, lambda: agree(nodes))
    print(claim)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--bug", action="store_true", help="plant a mistake that only faults reveal")
    arguments = parser.parse_args()
    run(lambda harness: test(harness, arguments.bug))
