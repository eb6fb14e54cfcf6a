"""Tests typical application usage of etcd3aio, a Python client on gRPC's C core, and reports failures.

    python client.py [steady] ENDPOINT...

With `steady`, it watches, writes and renews a lease for 30 seconds, during which members may restart one by one.
For https endpoints, it uses a client certificate from the directory $CERTIFICATES and a restricted user.
The library sends the list of all endpoints as the `:authority` of each request.
"""

import asyncio
import os
import sys
import time
from collections.abc import Awaitable
from functools import partial
from pathlib import Path

import grpc
from etcd3aio.auth import AuthService
from etcd3aio.connections import ConnectionManager
from etcd3aio.errors import EtcdError, EtcdPermissionDeniedError
from etcd3aio.kv import KVService, prefix_range_end
from etcd3aio.lease import LeaseService
from etcd3aio.watch import WatchService

PREFIX = b"clients/python/"
LARGE = 10 << 20
MANY = 1000
STEADY_SECONDS = 30
# tests/clients/run says what is forgiven.
FORGIVING = bool(os.environ.get("FORGIVING"))


def is_secure(endpoints: list[str]) -> bool:
    return endpoints[0].startswith("https:")


def connect(endpoints: list[str]) -> grpc.aio.Channel:
    connections = ConnectionManager([endpoint.partition("://")[2] for endpoint in endpoints])
    connections.grpc_options.append(("grpc.max_receive_message_length", 2 * LARGE))
    if not is_secure(endpoints):
        return connections.get_channel()
    files = (Path(os.environ["CERTIFICATES"], name) for name in ("ca.crt", "nameless.key", "nameless.crt"))
    return connections.get_channel(*(file.read_bytes() for file in files), tls_server_name="127.0.0.1")


async def main(endpoints: list[str]) -> None:
    async with connect(endpoints) as channel:
        kv, watches, leases = KVService(channel), WatchService(channel), LeaseService(channel)
        token = None
        if is_secure(endpoints):
            token = (await AuthService(channel).authenticate("app", "secret")).token
            for service in (kv, watches, leases):
                service.set_token(token)
            await refusals(kv, watches, AuthService(channel))
        await basics(kv, watches)
        await lease(kv, leases)
        await end_early(channel, kv, token)
        await large_value(kv)
        await calls_at_once(kv)
        await watches_at_once(kv, watches)
        await kv.delete(PREFIX, prefix_range_end(PREFIX))


async def refusals(kv: KVService, watches: WatchService, auth: AuthService) -> None:
    """What the user's role does not allow is refused, and so is a wrong password."""

    async def refused(call: Awaitable[object], kind: type[Exception], text: str) -> None:
        (result,) = await asyncio.gather(call, return_exceptions=True)
        assert isinstance(result, kind) and text in str(result), f"{result!r} instead of: {text}"

    await refused(kv.put(b"forbidden", b""), EtcdPermissionDeniedError, "permission denied")
    await refused(kv.get(b"forbidden"), EtcdPermissionDeniedError, "permission denied")
    await refused(auth.authenticate("app", "wrong"), grpc.RpcError, "authentication failed")
    watch = watches.watch(b"forbidden")
    first = await anext(watch)
    assert first.canceled and "permission denied" in first.cancel_reason, f"a forbidden watch began with {first}"
    await watch.aclose()


async def basics(kv, watches):
    key = PREFIX + b"key"
    watch = watches.watch(key)
    assert (await anext(watch)).created
    await kv.put(key, b"one")
    await expect(kv, key, b"one")
    unchanged = kv.txn_compare_value(key, b"one")
    changed = await kv.txn(compare=[unchanged], success=[kv.txn_op_put(key, b"two")], failure=[])
    assert changed.succeeded, "the condition of the transaction did not hold"
    assert (await kv.delete(key)).deleted == 1
    seen = []
    while len(seen) < 3:
        seen += [(event.type, event.kv.value) for event in (await anext(watch)).events]
    assert seen == [(0, b"one"), (0, b"two"), (1, b"")], f"the watch saw {seen}"
    await watch.aclose()


async def lease(kv, leases):
    """A key outlives its lease's time to live while that is kept alive, and goes with the lease."""
    key = PREFIX + b"leased"
    granted = await leases.grant(ttl=2)
    await kv.put(key, b"here", lease=granted.ID)
    async with leases.keep_alive_context(granted.ID, ttl=2) as renewing:
        await asyncio.sleep(4)
        assert renewing.alive
        await expect(kv, key, b"here")
    await leases.revoke(granted.ID)
    assert (await kv.get(key)).count == 0, "a key outlived its lease"


async def end_early(channel: grpc.aio.Channel, kv: KVService, token: str | None) -> None:
    """Who gives up waiting for a lock gets the code that says why, and does not stand in the way of the next one."""
    name = PREFIX + b"lock"
    # The library has no calls for locks. The request's first field is the name.
    lock = partial(channel.unary_unary("/v3lockpb.Lock/Lock"), metadata=[("token", token)] if token else None)
    request = bytes([10, len(name)]) + name
    await lock(request)
    holder = (await kv.get(name, prefix_range_end(name))).kvs[0].key

    # At the deadline, etcd resets the stream, which the library takes for a cancellation if its own clock is behind.
    codes = [await lock(request, timeout=0.2).code() for _ in range(5)]
    assert grpc.StatusCode.DEADLINE_EXCEEDED in codes, codes
    unwanted = lock(request)
    await asyncio.sleep(0.3)
    unwanted.cancel()
    assert await unwanted.code() == grpc.StatusCode.CANCELLED, await unwanted.details()

    await kv.delete(holder)
    if not FORGIVING:
        await lock(request, timeout=10)


async def large_value(kv):
    value = b"0123456789abcdef" * (LARGE // 16)
    await kv.put(PREFIX + b"large", value)
    await expect(kv, PREFIX + b"large", value)


async def calls_at_once(kv):
    async def call(number):
        key, value = PREFIX + b"call/%d" % number, b"%d" % number
        await kv.put(key, value)
        await expect(kv, key, value)

    await asyncio.gather(*(call(number) for number in range(MANY)))


async def watches_at_once(kv, watches):
    """The library has a stream for each watch."""
    key = PREFIX + b"watched"
    all_watches = [watches.watch(key) for _ in range(MANY)]
    for created in await asyncio.gather(*(anext(watch) for watch in all_watches)):
        assert created.created
    await kv.put(key, b"seen")
    for told in await asyncio.gather(*(anext(watch) for watch in all_watches)):
        assert [event.kv.value for event in told.events] == [b"seen"]
    await asyncio.gather(*(watch.aclose() for watch in all_watches))


async def steady(endpoints):
    """A watch leaves out nothing that is written while members restart, and a lease that is kept alive outlasts it."""
    async with connect(endpoints) as channel:
        kv, leases = KVService(channel), LeaseService(channel)
        leased, numbered, last = PREFIX + b"leased", PREFIX + b"numbered/", PREFIX + b"numbered/last"
        granted = await leases.grant(ttl=5)
        await kv.put(leased, b"here", lease=granted.ID)
        watch = WatchService(channel).watch(numbered, prefix_range_end(numbered), granted.header.revision + 1)
        watching = asyncio.create_task(revisions_until(watch, last))
        async with leases.keep_alive_context(granted.ID, ttl=5) as renewing:
            written = await write_numbers(kv, numbered)
            assert renewing.alive, "the lease ended while it was kept alive"
        await expect(kv, leased, b"here")
        await leases.revoke(granted.ID)
        assert (await kv.get(leased)).count == 0, "a key outlived its lease"

        await kv.put(last, b"")
        seen = await asyncio.wait_for(watching, timeout=10)
        assert seen == sorted(set(seen)), f"the watch saw revisions in the order {seen}"
        assert set(written) <= set(seen), f"the watch left out {sorted(set(written) - set(seen))}"
        await kv.delete(PREFIX, prefix_range_end(PREFIX))


async def revisions_until(watch, last):
    """Gives the revisions of what a watch sees, which the library resumes by itself, up to an event of a key."""
    revisions = []
    async for response in watch:
        revisions += [event.kv.mod_revision for event in response.events]
        if any(event.kv.key == last for event in response.events):
            await watch.aclose()
            return revisions
    raise EOFError(f"the watch ended after {revisions}")


async def write_numbers(kv, prefix):
    """Writes a key after the other, each until a member has taken it, and gives their revisions."""
    revisions = []
    end = time.monotonic() + STEADY_SECONDS
    while time.monotonic() < end:
        try:
            put = await kv.put(prefix + b"%d" % len(revisions), b"")
            revisions.append(put.header.revision)
        except EtcdError as failure:
            print(f"again after: {failure}", file=sys.stderr)
        await asyncio.sleep(0.1)
    return revisions


async def expect(kv, key, value):
    found = (await kv.get(key)).kvs
    assert [kv.value for kv in found] == [value], f"{key} is not as it was put"


if sys.argv[1] == "steady":
    asyncio.run(steady(sys.argv[2:]))
    print(f"a lease and a watch outlasted {STEADY_SECONDS} seconds")
else:
    asyncio.run(main(sys.argv[1:]))
    done = f"basics, deadline, cancellation, {LARGE >> 20} MiB both ways, {MANY} calls and {MANY} watches at once"
    print(f"{done}, refusals" if is_secure(sys.argv[1:]) else done)
