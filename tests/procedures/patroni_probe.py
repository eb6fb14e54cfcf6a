"""Holds a primary's lock with Patroni's own client and its default timeouts, until stdin closes:

    patroni_probe.py SCOPE ENDPOINT...

It begins at the first endpoint, and prints the lines of tests/etcd/probe. A round of Patroni's loop counts as a write,
and a change of the scope's configuration as an event.
"""

import itertools
import logging
import select
import sys
import time

from patroni.dcs.etcd3 import Etcd3
from patroni.exceptions import DCSError
from patroni.postgresql.mpp import get_mpp

PAUSE_S = 0.5


def now_ms():
    return int(time.time() * 1000)


def probe(scope, endpoints):
    settings = {"namespace": "/service/", "scope": scope, "name": "primary", "ttl": 30, "loop_wait": 10}
    hosts = [url.removeprefix("http://") for url in endpoints]
    # Without `use_proxies`, Patroni asks for the other members.
    dcs = Etcd3(settings | {"retry_timeout": 10, "hosts": hosts, "use_proxies": len(hosts) == 1}, get_mpp({}))
    dcs._client.set_base_uri(endpoints[0])
    dcs.get_cluster()
    assert dcs.attempt_to_acquire_leader()
    seen = None
    for position in itertools.count(1):
        begin, is_ok = now_ms(), False
        try:
            cluster = dcs.get_cluster()
            if cluster.config and cluster.config.data != seen:
                seen = cluster.config.data
                print("event 0", now_ms())
            is_ok = bool(cluster.leader) and dcs.update_leader(cluster, position)
            is_ok = is_ok and dcs.touch_member({"role": "primary", "xlog_location": position})
        except DCSError:
            is_ok = False
        print("write", begin, now_ms(), "ok" if is_ok else "failed", flush=True)
        if select.select([sys.stdin], [], [], PAUSE_S)[0]:
            return


if __name__ == "__main__":
    logging.disable()
    probe(sys.argv[1], sys.argv[2:])
