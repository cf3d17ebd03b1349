"""What scripts/etcd-clients and its drivers in Python share. Its header says how they are run."""

import contextlib
import json
import signal
import socket
import subprocess
import sys
import time
import urllib.request

# Seconds after which something counts as missing. Generous, because the machine may be busy.
PATIENCE = 120

# Seconds of a lease that must not expire during a run, and of one that is to expire.
LONG, SHORT = 600, 5

ROOT_USER = {"name": "root", "password": "secret"}


def arguments():
    """Returns the endpoints of a driver, which from now on unwinds when it is terminated."""

    def stuck(*_):
        raise KeyboardInterrupt("terminated")

    signal.signal(signal.SIGTERM, stuck)
    assert sys.argv[1:], "no endpoints: run scripts/etcd-clients"
    return sys.argv[1:]


def survivor(endpoints):
    """Returns the address of a node that is not killed, for clients that take only one."""
    host, port = endpoints[-1].split(":")
    return {"host": host, "port": int(port)}


def ok(part):
    print("ok", part, flush=True)


def kill_the_leader():
    print("kill the leader", flush=True)
    input()


def equal(found, expected):
    assert found == expected, f"{found!r} instead of {expected!r}"


def until(what, attempt):
    """Returns the first true result of `attempt`, which may fail before."""
    deadline, last = time.monotonic() + PATIENCE, None
    while time.monotonic() < deadline:
        try:
            if last := attempt():
                return last
        except Exception as error:
            last = error
        time.sleep(0.2)
    raise TimeoutError(f"waited in vain for {what}: {last!r}")


def free_ports(count):
    with contextlib.ExitStack() as stack:
        sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
        return [stack.enter_context(it).getsockname()[1] for it in sockets]


def http(url, body=None, method=None, headers={}, context=None):
    """Returns the open response. No proxy is used."""
    handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
    data = None if body is None else json.dumps(body).encode()
    headers = {"Content-Type": "application/json", **headers}
    request = urllib.request.Request(url, data, headers, method=method)
    return urllib.request.build_opener(*handlers).open(request, timeout=PATIENCE)


def gateway(endpoint, path, body={}, headers={}):
    with http(f"http://{endpoint}/v3/{path}", body, headers=headers) as response:
        return json.load(response)


def require_login(endpoint):
    """Adds ROOT_USER, and turns authentication on."""
    gateway(endpoint, "auth/user/add", ROOT_USER)
    gateway(endpoint, "auth/user/grant", {"user": "root", "role": "root"})
    gateway(endpoint, "auth/enable")


@contextlib.contextmanager
def running(command, log=None):
    """Runs a process until the block ends. Its output goes to the file `log`, or to a pipe."""
    with open(log, "a") if log else contextlib.nullcontext() as file:
        options = {"stdout": file or subprocess.PIPE, "stderr": file, "text": True}
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, **options)
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(30)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
