"""Drives the Python package etcd3, which has no elections, and logs in only over TLS."""

import io
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import etcd3
from common import LONG, PATIENCE, SHORT, arguments, equal, kill_the_leader, ok
from common import survivor, until

endpoints = arguments()
client = etcd3.client(**survivor(endpoints), timeout=PATIENCE)


def take(events, count):
    return [(type(it).__name__, it.key, it.value) for it in islice(events, count)]


t = client.transactions
create = [t.create("t/a") == 0], [t.put("t/a", "1"), t.put("t/b", "2")], [t.get("t/a")]
assert client.transaction(*create)[0]
succeeded, answers = client.transaction(*create)
equal((succeeded, answers[0][0][0]), (False, b"1"))
assert client.replace("t/b", "2", "3") and not client.replace("t/b", "2", "4")
equal([value for value, _ in client.get_prefix("t/", sort_order="descend")], [b"3", b"1"])
ok("transactions")

first = client.put("w/a", "1").header.revision
events, cancel = client.watch_prefix("w/", start_revision=first)
client.delete("w/a")
equal(take(events, 2), [("PutEvent", b"w/a", b"1"), ("DeleteEvent", b"w/a", b"")])
cancel()
client.compact(first + 1)
try:
    next(client.watch("w/a", start_revision=first)[0])
    raise AssertionError("a compacted revision was watched")
except etcd3.exceptions.RevisionCompactedError as error:
    equal(error.compacted_revision, first + 1)
ok("watches")

lease = client.lease(LONG)
client.put("l/long", "1", lease=lease)
client.put("l/short", "1", lease=client.lease(SHORT))
equal(lease.refresh()[0].TTL, LONG)
until("the lease to expire", lambda: client.get("l/short")[0] is None)
equal(list(lease.keys), [b"l/long"])
lease.revoke()
equal((client.get("l/long")[0], lease.remaining_ttl), (None, -1))
ok("leases")

holder, waiter = client.lock("lock", LONG), client.lock("lock", LONG)
assert holder.acquire() and not waiter.acquire(timeout=1)
with ThreadPoolExecutor() as pool:
    waiting = pool.submit(waiter.acquire, 20)
    assert holder.release() and waiting.result()
assert waiter.is_acquired() and not holder.is_acquired()
ok("locks")

equal(len(list(client.members)), len(endpoints))
equal(list(client.status().leader.client_urls), [f"http://{endpoints[0]}"])
equal(list(client.list_alarms()), [])
client.snapshot(snapshot := io.BytesIO())
assert b"t/a" in snapshot.getvalue()
ok("status")

if len(endpoints) > 1:
    lease = client.lease(LONG)
    events, cancel = client.watch_prefix("f/")
    client.put("f/a", "1", lease=lease)
    kill_the_leader()
    client.put("f/b", "2")
    equal(lease.refresh()[0].TTL, LONG)
    lease.revoke()
    equal([key for _, key, _ in take(events, 3)], [b"f/a", b"f/b", b"f/a"])
    assert waiter.is_acquired()
    ok("failover")
