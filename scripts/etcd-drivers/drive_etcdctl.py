"""Drives etcdctl, and with it the client of Go. Also imports into Holm from the servers."""

import json
import os
import signal
import subprocess
from base64 import b64decode

from common import LONG, SHORT, arguments, equal, free_ports, kill_the_leader, ok, running, until

endpoints = arguments()


def command(*words, at=endpoints):
    patience = ["--dial-timeout=30s", "--command-timeout=60s"]
    return [os.environ["ETCDCTL"], f"--endpoints={','.join(at)}", *patience, *words]


def output(command, input=""):
    done = subprocess.run(command, input=input, capture_output=True, text=True)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def ctl(*words, input="", at=endpoints):
    return output(command(*words, at=at), input)


def ask(*words, at=endpoints):
    return json.loads(ctl("-w", "json", *words, at=at))


def refusal(*words):
    done = subprocess.run(command(*words), capture_output=True, text=True)
    assert done.returncode != 0, f"{words} was not refused"
    return done.stderr


def keys(prefix):
    return ask("get", "--prefix", prefix).get("count", 0)


def lines(process, count):
    return [process.stdout.readline().strip() for _ in range(count)]


def grant(seconds):
    return ctl("lease", "grant", str(seconds)).split()[1]


def watch(prefix, revision):
    return running(command("watch", "--prefix", prefix, f"--rev={revision}"))


create = 'create("t/a") = "0"\n\nput t/a 1\nput t/b 2\n\nget t/a\n\n'
equal(ctl("txn", input=create).split(), ["SUCCESS", "OK", "OK"])
equal(ctl("txn", input=create).split(), ["FAILURE", "t/a", "1"])
equal(ctl("get", "--prefix", "t/", "--order=DESCEND", "--limit=1").split(), ["t/b", "2"])
ok("transactions")

first = ask("put", "w/a", "1")["header"]["revision"]
with watch("w/", first) as watching:
    ctl("put", "w/b", "2")
    ctl("del", "w/a")
    equal(lines(watching, 8), ["PUT", "w/a", "1", "PUT", "w/b", "2", "DELETE", "w/a"])
ctl("compact", str(first + 1))
assert "has been compacted" in refusal("get", "w/a", f"--rev={first}")
assert "has been compacted" in refusal("watch", "w/a", f"--rev={first}")
ok("watches")

long = grant(LONG)
ctl("put", "l/long", "1", f"--lease={long}")
ctl("put", "l/short", "1", f"--lease={grant(SHORT)}")
assert f"TTL({LONG})" in ctl("lease", "keep-alive", "--once", long)
until("the lease to expire", lambda: keys("l/short") == 0)
assert "l/long" in ctl("lease", "timetolive", "--keys", long)
ctl("lease", "revoke", long)
equal(keys("l/"), 0)
assert "requested lease not found" in refusal("lease", "revoke", long)
ok("leases")

with running(command("lock", "lock")) as holder:
    assert lines(holder, 1)[0].startswith("lock/")
    with running(command("lock", "lock", "echo", "second")) as waiter:
        until("a waiter", lambda: keys("lock/") == 2)
        equal(waiter.poll(), None)
        holder.send_signal(signal.SIGINT)
        equal(lines(waiter, 1), ["second"])
ok("locks")

with running(command("elect", "e", "first")) as leader:
    equal(lines(leader, 2)[1], "first")
    with running(command("elect", "-l", "e")) as observer:
        equal(lines(observer, 2)[1], "first")
        with running(command("elect", "e", "second")) as candidate:
            until("a candidate", lambda: keys("e/") == 2)
            leader.send_signal(signal.SIGINT)
            equal(lines(candidate, 2)[1], "second")
            equal(lines(observer, 2)[1], "second")
ok("elections")

members = ask("member", "list")["members"]
equal(sorted(it["clientURLs"] for it in members), sorted([f"http://{it}"] for it in endpoints))
states = [it["Status"] for it in ask("endpoint", "status", "--cluster")]
equal({it["header"]["member_id"] for it in states}, {it["ID"] for it in members})
equal(len({it["header"]["cluster_id"] for it in states}), 1)
equal([it["leader"] == it["header"]["member_id"] for it in states].count(True), 1)
assert all(it["dbSize"] > 0 for it in states), states
ctl("endpoint", "health")
equal(ctl("alarm", "list"), "")
ctl("defrag")
ok("status")

ctl("put", "s", "1", f"--lease={grant(LONG)}")
ctl("snapshot", "save", "snapshot.db", at=endpoints[-1:])
# From 3.6 on, another program restores.
if output(command("version")).split()[2] < "3.6":
    ctl("snapshot", "restore", "snapshot.db", "--data-dir=restored")
ok("snapshot")

if holm := os.environ.get("HOLM"):

    def check_import(source, db):
        """Imports, and compares all keys with their revisions, versions and leases."""
        output([holm, "import", "--from", source, "--db", db])
        api = [f"127.0.0.1:{free_ports(1)[0]}"]
        ports = ["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--etcd", api[0]]
        with running([holm, "start", "--db", db, *ports], f"{db}.log"):
            copy = until("the copy", lambda: ask("get", "--prefix", "", at=api))
            equal(copy["kvs"], ask("get", "--prefix", "")["kvs"])
            lease = next(it["lease"] for it in copy["kvs"] if b64decode(it["key"]) == b"s")
            assert f"TTL({LONG}s)" in ctl("lease", "timetolive", f"{lease:x}", at=api)

    check_import("snapshot.db", "from-file")
    check_import(f"etcd://{endpoints[-1]}", "from-server")
    ctl("put", "t/c", "3")
    ctl("del", "t/b")
    check_import(f"etcd://{endpoints[-1]}", "from-server")
    ok("import")

if len(endpoints) == 1:
    # A minute of 150 puts a second. Its verdicts on time depend on the machine, and are left out.
    said = subprocess.run(command("check", "perf", "--load=s"), capture_output=True, text=True)
    assert "Throughput" in said.stdout and "too many errors" not in said.stdout, said.stdout[-500:]
    equal(keys("/etcdctl-check-perf/"), 0)
    ok("check perf")

if len(endpoints) > 1:
    lease = grant(LONG)
    first = ask("put", "f/a", "1", f"--lease={lease}")["header"]["revision"]
    with watch("f/", first) as watching, running(command("lock", "held", "--ttl=20")) as holder:
        equal(lines(watching, 3), ["PUT", "f/a", "1"])
        held = lines(holder, 1)[0]
        kill_the_leader()
        ctl("put", "f/b", "2")
        ctl("lease", "revoke", lease)
        equal(lines(watching, 5), ["PUT", "f/b", "2", "DELETE", "f/a"])
        # The lock outlives a lease that is as long as its own, and is not renewed.
        ctl("put", "timer", "1", f"--lease={grant(21)}")
        until("the lease to expire", lambda: keys("timer") == 0)
        equal(keys(held), 1)
    ok("failover")

for words in [
    "user add root:secret",
    "user grant-role root root",
    "user add ada:secret",
    "role add reader",
    "role grant-permission reader read t/ --prefix",
    "user grant-role ada reader",
    "auth enable",
]:
    ctl(*words.split())
assert "user name is empty" in refusal("get", "t/a")
equal(ctl("--user=ada:secret", "get", "t/a").split(), ["t/a", "1"])
assert "permission denied" in refusal("--user=ada:secret", "put", "t/a", "2")
ok("login")
