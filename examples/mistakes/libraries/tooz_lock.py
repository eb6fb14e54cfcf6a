"""One worker holds a lock of OpenStack's tooz and renews it, while another tries to take it.

The library's bug: a heartbeat ignores that the lock's lease has expired, so the first worker never learns of its loss.
"""

import contextlib
import os
import sys
import time

from tooz import ToozError, coordination
from tooz.drivers.etcd3gw import Etcd3Lock

URL = f"etcd3+{os.environ['ETCD_ENDPOINTS'].split(',')[0]}?timeout=2&lock_timeout=3&api_version=v3"

first = coordination.get_coordinator(URL, b"first").get_lock(b"/report")
second = coordination.get_coordinator(URL, b"second").get_lock(b"/report")
assert isinstance(first, Etcd3Lock) and isinstance(second, Etcd3Lock)
while not first.acquired:
    with contextlib.suppress(ToozError, OSError):
        first.acquire()

deadline, holders = time.monotonic() + 12, 1
while time.monotonic() < deadline and holders < 2:
    time.sleep(0.3)
    with contextlib.suppress(ToozError, OSError):
        if first.heartbeat() and second.acquire(blocking=False):
            # The first worker may have lost the lock a moment ago. It gets a second to notice.
            time.sleep(1)
            holders = first.heartbeat() + second.heartbeat()
if holders == 2:
    sys.exit("the heartbeats of both workers say that they hold the lock")
