"""Drives Patroni with two servers of PostgreSQL. On three nodes it also has to log in."""

import json
import os
import sys
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import psutil
import psycopg2
from common import arguments, equal, free_ports, http, kill_the_leader, ok, require_login
from common import running, until

# Seconds of the lease of the primary: the least that Patroni accepts.
TTL = 20

endpoints = arguments()
login = {"username": "root", "password": "secret"} if len(endpoints) > 1 else {}


class Member:
    """One Patroni with its PostgreSQL, until `stack` is closed."""

    def __init__(self, name, stack):
        self.name, self.data = name, Path(name).resolve()
        rest, self.port = free_ports(2)
        self.rest, address = f"127.0.0.1:{rest}", f"127.0.0.1:{self.port}"
        settings = {
            "scope": "test",
            "name": name,
            "etcd3": {"hosts": endpoints, **login},
            "restapi": {"listen": self.rest, "connect_address": self.rest},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {"ttl": TTL, "loop_wait": 2, "retry_timeout": 9}},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self.data),
                "bin_dir": os.environ["POSTGRES_BIN"],
                "pgpass": f"{self.data}.pgpass",
                "authentication": {
                    "superuser": {"username": "postgres", "password": "secret"},
                    "replication": {"username": "replicator", "password": "secret"},
                },
                "pg_hba": [f"host {it} all 127.0.0.1/32 md5" for it in ("all", "replication")],
                "parameters": {"unix_socket_directories": "", "fsync": "off"},
                "basebackup": {"checkpoint": "fast"},
            },
        }
        # JSON is YAML.
        Path(f"{name}.yml").write_text(json.dumps(settings))
        stack.callback(self.kill_postgres)
        command = [sys.executable, "-m", "patroni", f"{name}.yml"]
        self.patroni = stack.enter_context(running(command, f"{name}.log"))

    def kill_postgres(self):
        with suppress(FileNotFoundError, psutil.NoSuchProcess):
            server = psutil.Process(int((self.data / "postmaster.pid").read_text().split()[0]))
            (self.data / "postmaster.pid").unlink()
            for process in [server, *server.children()]:
                with suppress(psutil.NoSuchProcess):
                    process.kill()

    def call(self, path, body=None, method=None):
        with http(f"http://{self.rest}/{path}", body, method) as response:
            return response.read()

    def wait_to_be(self, role):
        until(f"{self.name} to be {role}", lambda: self.call(role))
        if role == "primary":
            # Patroni says so once it has the lock, before PostgreSQL is promoted.
            until("the promotion", lambda: self.sql("select pg_is_in_recovery()") == [(False,)])

    def sql(self, statement):
        address = {"host": "127.0.0.1", "port": self.port, "dbname": "postgres"}
        with closing(psycopg2.connect(**address, user="postgres", password="secret")) as connection:
            with connection, connection.cursor() as cursor:
                cursor.execute(statement)
                return cursor.description and cursor.fetchall()


def replicate(primary, replica, number):
    primary.sql(f"insert into numbers values ({number})")
    until("the row", lambda: replica.sql(f"select 1 from numbers where number = {number}"))


if login:
    require_login(endpoints[0])
with ExitStack() as stack:
    a = Member("a", stack)
    a.wait_to_be("primary")
    a.sql("create table numbers (number int)")
    ok("bootstrap with a login" if login else "bootstrap")

    b = Member("b", stack)
    b.wait_to_be("replica")
    replicate(a, b, 1)
    ok("replica")

    a.call("config", {"postgresql": {"parameters": {"work_mem": "7MB"}}}, "PATCH")
    until("the setting", lambda: b.sql("show work_mem") == [("7MB",)])
    ok("settings")

    if len(endpoints) > 1:
        kill_the_leader()
        # Longer than the lease, which therefore has to be renewed at another node.
        time.sleep(TTL + 5)
        replicate(a, b, 2)
        assert "demot" not in Path("a.log").read_text().lower(), "the primary was demoted"
        ok("failover of the store")

    a.call("switchover", {"leader": "a", "candidate": "b"})
    b.wait_to_be("primary")
    a.wait_to_be("replica")
    replicate(b, a, 3)
    ok("switchover")

    b.patroni.kill()
    b.kill_postgres()
    a.wait_to_be("primary")
    a.sql("insert into numbers values (4)")
    equal(a.sql("select count(*) from numbers where number <> 2"), [(3,)])
    ok("failover of PostgreSQL")
