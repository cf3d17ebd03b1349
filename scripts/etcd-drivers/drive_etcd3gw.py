"""Drives the Python package etcd3gw, which speaks JSON and has neither elections nor a login."""

from contextlib import contextmanager
from itertools import islice

import etcd3gw
from common import LONG, PATIENCE, SHORT, arguments, equal, kill_the_leader, ok, survivor, until

endpoints = arguments()
client = etcd3gw.client(**survivor(endpoints), timeout=PATIENCE)


@contextmanager
def watch(prefix, **options):
    events, cancel = client.watch_prefix(prefix, **options)
    try:
        yield ((it.get("type", "PUT"), it["kv"]["key"], it["kv"].get("value")) for it in events)
    finally:
        cancel()


assert client.create("t/a", "1") and not client.create("t/a", "2")
assert client.create("t/b", "2")
assert client.replace("t/b", "2", "3") and not client.replace("t/b", "2", "4")
equal([value for value, _ in client.get_prefix("t/", sort_order="descend")], [b"3", b"1"])
ok("transactions")

client.put("w/a", "1")
first = int(client.get("w/a", metadata=True)[0][1]["mod_revision"])
with watch("w/", start_revision=first) as events:
    assert client.delete("w/a")
    equal(list(islice(events, 2)), [("PUT", b"w/a", b"1"), ("DELETE", b"w/a", None)])
    # This client expects each answer in one chunk of HTTP, however long it is.
    client.put("w/large", "x" * 1_000_000)
    equal(len(next(events)[2]), 1_000_000)
ok("watches")

lease = client.lease(LONG)
client.put("l/long", "1", lease=lease)
client.put("l/short", "1", lease=client.lease(SHORT))
equal(lease.refresh(), LONG)
until("the lease to expire", lambda: client.get("l/short") == [])
equal(lease.keys(), [b"l/long"])
assert lease.revoke()
equal((client.get("l/long"), lease.ttl(), lease.refresh()), ([], -1, -1))
ok("leases")

holder, waiter = client.lock("lock", LONG), client.lock("lock", LONG)
assert holder.acquire() and not waiter.acquire()
assert holder.release() and waiter.acquire()
assert waiter.is_acquired() and not holder.is_acquired()
ok("locks")

members = {it["ID"]: it["clientURLs"] for it in client.members()}
equal(len(members), len(endpoints))
equal(members[client.status()["leader"]], [f"http://{endpoints[0]}"])
ok("status")

if len(endpoints) > 1:
    lease = client.lease(LONG)
    with watch("f/") as events:
        client.put("f/a", "1", lease=lease)
        kill_the_leader()
        client.put("f/b", "2")
        equal(lease.refresh(), LONG)
        lease.revoke()
        equal([key for _, key, _ in islice(events, 3)], [b"f/a", b"f/b", b"f/a"])
    assert waiter.is_acquired()
    ok("failover")
