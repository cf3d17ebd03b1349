"""Drives the Python package aetcd, which has no elections."""

import asyncio
import io

import aetcd
from common import LONG, SHORT, arguments, equal, kill_the_leader, ok, require_login, survivor

endpoints = arguments()


async def take(watch, count):
    seen = []
    async for event in watch:
        seen.append((event.kind, event.kv.key, event.kv.value))
        if len(seen) == count:
            return seen


async def drive(client):
    t = client.transactions
    create = [t.create(b"t/a") == 0], [t.put(b"t/a", b"1"), t.put(b"t/b", b"2")], [t.get(b"t/a")]
    assert (await client.transaction(*create))[0]
    succeeded, answers = await client.transaction(*create)
    equal((succeeded, answers[0][0][0]), (False, b"1"))
    assert await client.replace(b"t/b", b"2", b"3") and not await client.replace(b"t/b", b"2", b"4")
    equal([it.value for it in await client.get_prefix(b"t/", sort_order="descend")], [b"3", b"1"])
    ok("transactions")

    first = (await client.put(b"w/a", b"1")).header.revision
    watch = await client.watch_prefix(b"w/", start_revision=first)
    await client.delete(b"w/a")
    equal(await take(watch, 2), [("PUT", b"w/a", b"1"), ("DELETE", b"w/a", b"")])
    await watch.cancel()
    await client.compact(first + 1)
    try:
        await take(await client.watch(b"w/a", start_revision=first), 1)
        raise AssertionError("a compacted revision was watched")
    except aetcd.RevisionCompactedError as error:
        equal(error.compacted_revision, first + 1)
    ok("watches")

    lease, watch = await client.lease(LONG), await client.watch(b"l/short")
    await client.put(b"l/long", b"1", lease=lease)
    await client.put(b"l/short", b"1", lease=await client.lease(SHORT))
    equal((await lease.refresh()).TTL, LONG)
    equal([kind for kind, _, _ in await take(watch, 2)], ["PUT", "DELETE"])
    equal(list(await lease.keys()), [b"l/long"])
    await lease.revoke()
    equal((await client.get(b"l/long"), await lease.remaining_ttl()), (None, -1))
    ok("leases")

    holder, waiter = client.lock(b"lock", LONG), client.lock(b"lock", LONG)
    assert await holder.acquire() and not await waiter.acquire(timeout=1)
    equal(await asyncio.gather(waiter.acquire(timeout=None), holder.release()), [True, True])
    assert await waiter.is_acquired() and not await holder.is_acquired()
    ok("locks")

    equal(len([it async for it in client.members()]), len(endpoints))
    equal(list((await client.status()).leader.client_urls), [f"http://{endpoints[0]}"])
    equal([it async for it in client.list_alarms()], [])
    await client.snapshot(snapshot := io.BytesIO())
    assert b"t/a" in snapshot.getvalue()
    ok("status")

    if len(endpoints) > 1:
        lease, watch = await client.lease(LONG), await client.watch_prefix(b"f/")
        await client.put(b"f/a", b"1", lease=lease)
        await asyncio.to_thread(kill_the_leader)
        await client.put(b"f/b", b"2")
        equal((await lease.refresh()).TTL, LONG)
        await lease.revoke()
        equal([key for _, key, _ in await take(watch, 3)], [b"f/a", b"f/b", b"f/a"])
        assert await waiter.is_acquired()
        ok("failover")


async def main():
    async with aetcd.Client(**survivor(endpoints)) as client:
        await drive(client)
    require_login(endpoints[-1])
    async with aetcd.Client(**survivor(endpoints), username="root", password="secret") as root:
        watch = await root.watch(b"u")
        await root.put(b"u", b"1")
        equal(await take(watch, 1), [("PUT", b"u", b"1")])
    ok("login")


asyncio.run(main())
