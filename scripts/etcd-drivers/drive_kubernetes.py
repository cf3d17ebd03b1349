"""Drives the API server of Kubernetes through its own API, as kubectl would."""

import json
import os
import secrets
import ssl
import subprocess
from base64 import b64encode
from pathlib import Path
from urllib.error import HTTPError

from common import arguments, equal, free_ports, gateway, http, kill_the_leader, ok, running, until

endpoints = arguments()
[port], token = free_ports(1), secrets.token_hex()
MAPS = "api/v1/namespaces/test/configmaps"

Path("tokens").write_text(f"{token},admin,admin,system:masters\n")
subprocess.run(["openssl", "genrsa", "-out", "accounts.key", "2048"], check=True)
SERVER = [
    os.environ["KUBE_APISERVER"],
    f"--etcd-servers={','.join(f'http://{it}' for it in endpoints)}",
    "--etcd-compaction-interval=10s",
    "--event-ttl=5s",
    "--bind-address=127.0.0.1",
    "--advertise-address=127.0.0.1",
    f"--secure-port={port}",
    # It would refuse to publish a loopback address.
    "--endpoint-reconciler-type=none",
    "--cert-dir=certs",
    "--token-auth-file=tokens",
    "--authorization-mode=RBAC",
    "--service-cluster-ip-range=10.0.0.0/24",
    f"--service-account-issuer=https://127.0.0.1:{port}",
    "--service-account-key-file=accounts.key",
    "--service-account-signing-key-file=accounts.key",
]


def send(path, body=None, method=None):
    context = ssl.create_default_context(cafile="certs/apiserver.crt")
    headers = {"Authorization": f"Bearer {token}"}
    return http(f"https://127.0.0.1:{port}/{path}", body, method, headers, context)


def call(path, body=None, method=None):
    with send(path, body, method) as response:
        return json.load(response)


def status(path, body=None, method=None):
    try:
        with send(path, body, method) as response:
            return response.status
    except HTTPError as error:
        return error.code


def named(name, **fields):
    return {"metadata": {"name": name}, **fields}


def names(listed):
    return [it["metadata"]["name"] for it in listed["items"]]


def watch(path):
    return send(f"{path}?watch=1&resourceVersion={call(path)['metadata']['resourceVersion']}")


def events(stream, count):
    seen = [json.loads(stream.readline()) for _ in range(count)]
    return [f"{it['type']} {it['object']['metadata'].get('name')}" for it in seen]


def is_compacted(revision):
    try:
        gateway(endpoints[-1], "kv/range", {"key": b64encode(b"a").decode(), "revision": revision})
    except HTTPError as error:
        return b"has been compacted" in error.read()


with running(SERVER, "kubernetes.log") as server:
    until("the API server", lambda: status("readyz") == 200)
    call("api/v1/namespaces", named("test"))
    ok("start")

    old = call(MAPS, named("a", data={"n": "1"}))
    equal(status(MAPS, named("a")), 409)
    equal(call(f"{MAPS}/a", {**old, "data": {"n": "2"}}, "PUT")["data"], {"n": "2"})
    equal(status(f"{MAPS}/a", {**old, "data": {"n": "3"}}, "PUT"), 409)
    ok("transactions")

    with watch(MAPS) as stream:
        for name in "bcd":
            call(MAPS, named(name))
        call(f"{MAPS}/d", method="DELETE")
        equal(events(stream, 4), ["ADDED b", "ADDED c", "ADDED d", "DELETED d"])
    ok("watches")

    page = call(f"{MAPS}?limit=2")
    call(MAPS, named("e"))
    rest = call(f"{MAPS}?limit=2&continue={page['metadata']['continue']}")
    equal((names(page), names(rest)), (["a", "b"], ["c"]))
    # The cache answers this once the progress of its watch has reached the newest revision.
    call("api/v1/namespaces/test/secrets", named("other"))
    equal(names(call(MAPS)), ["a", "b", "c", "e"])
    ok("lists")

    kinds = {"plural": "things", "kind": "Thing"}
    schema = {"openAPIV3Schema": {"type": "object"}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    spec = {"group": "holm.test", "scope": "Cluster", "names": kinds, "versions": versions}
    definitions = "apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    call(definitions, named("things.holm.test", spec=spec))
    thing = named("one", apiVersion="holm.test/v1", kind="Thing")
    until("the new kind", lambda: call("apis/holm.test/v1/things", thing))
    ok("custom resources")

    about = {"kind": "ConfigMap", "namespace": "test", "name": "a"}
    call("api/v1/namespaces/test/events", named("event", involvedObject=about))
    until("the event to expire", lambda: status("api/v1/namespaces/test/events/event") == 404)
    ok("leases")

    until("a compaction", lambda: is_compacted(old["metadata"]["resourceVersion"]))
    ok("compaction")

    if len(endpoints) > 1:
        with watch(MAPS) as stream:
            call(MAPS, named("f"))
            kill_the_leader()
            until("a write", lambda: status(MAPS, named("g")) in (201, 409))
            equal(events(stream, 2), ["ADDED f", "ADDED g"])
        until("the API server", lambda: status("readyz") == 200)
        ok("failover")
    before = names(call(MAPS))
    server.kill()

with running(SERVER, "kubernetes.log") as server:
    until("the API server", lambda: status("readyz") == 200)
    equal(names(call(MAPS)), before)
    # The first list starts the cache of this kind, and is refused until that is filled.
    equal(names(until("the cache", lambda: call("apis/holm.test/v1/things"))), ["one"])
    ok("restart")
    server.kill()
