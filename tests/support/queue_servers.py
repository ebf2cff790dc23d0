"""Queues on PostgreSQL, reached from plain functions, also while an event loop runs."""

import asyncio
import concurrent.futures
import os
import subprocess
import uuid
from contextlib import contextmanager
from pathlib import Path

import asyncpg

from benchmarks import servers
from peercore.bench.child_environment import without_preload
from peercore.queue.records import IMPORTED
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

USER = "postgres" if os.geteuid() == 0 else None
"""Who runs the servers, which refuse to run as root."""


def _run(coroutine):
    with concurrent.futures.ThreadPoolExecutor(1) as thread:
        return thread.submit(asyncio.run, coroutine).result()


def sql(url, statement, *parameters):
    """Run one statement; its rows as tuples."""

    async def fetch():
        connection = await asyncpg.connect(url)
        try:
            return [tuple(row) for row in await connection.fetch(statement, *parameters)]
        finally:
            await connection.close()

    return _run(fetch())


def new_schema(server):
    """The URL of a new, empty schema."""
    name = f"queue_{uuid.uuid4().hex}"
    sql(server.url, f"CREATE SCHEMA {name}")
    return f"{server.url}?search_path={name}"


def new_database(server):
    """The URL of a new, empty database."""
    name = f"db_{uuid.uuid4().hex}"
    sql(server.url, f"CREATE DATABASE {name}")
    return server.url.removesuffix("postgres") + name


def new_role(url, *grants):
    """The name and the URL of a new user. In `grants` its name is {0}."""
    name = f"user_{uuid.uuid4().hex}"
    for statement in ("CREATE ROLE {0} LOGIN", *grants):
        sql(url, statement.format(name))
    return name, url.replace("postgres@", f"{name}@")


def _on_queue(url, call):
    async def opened():
        async with PersistentOfflineQueue(url) as queue:
            return await call(queue)

    return _run(opened())


def records_of(url):
    """All records of a queue."""
    return _on_queue(url, lambda queue: queue.records(limit=10**9))


def store_records(url, records):
    """Store records without a check, as other programs could in a file."""
    defaults = {**dict.fromkeys(IMPORTED), "priority": 5, "status": "pending", "retry_count": 0, "max_retries": 5}
    _on_queue(url, lambda queue: queue._insert([{**defaults, **record} for record in records]))


def tool(name):
    """The path of one of PostgreSQL's programs."""
    return servers.program(name, *sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True))


@contextmanager
def pgbouncer(server, mode, *settings):
    """PgBouncer before a server. `settings` are lines of its configuration."""
    port = servers.free_port()
    lines = ["[databases]", f"postgres = host=127.0.0.1 port={server.port} user=postgres", "[pgbouncer]"]
    lines += ["auth_type = any", "listen_addr = 127.0.0.1", f"listen_port = {port}", "unix_socket_dir ="]
    with servers.temporary_folder(USER) as folder:
        (folder / "pooler.ini").write_text("\n".join([*lines, f"pool_mode = {mode}", *settings, ""]))
        command, url = [servers.program("pgbouncer"), "pooler.ini"], f"postgresql://postgres@127.0.0.1:{port}/postgres"
        with servers.Server(command, folder, port, url, user=USER) as pooler:
            yield pooler


@contextmanager
def standby_of(primary, host="127.0.0.1", port=None):
    """A streaming replica."""
    port, quiet = port or servers.free_port(), {"env": without_preload(), "user": USER, "cwd": "/"}
    url = f"postgresql://postgres@{host}:{port}/postgres"
    with servers.temporary_folder(USER) as folder:
        copy = [tool("pg_basebackup"), "-d", primary.url, "-D", folder / "data", "-R", "--checkpoint=fast", "--no-sync"]
        subprocess.run(copy, check=True, **quiet)
        command = [tool("postgres"), "-D", "data", "-h", host, "-p", str(port), "-k", "", "--fsync=off"]
        command.append("--dynamic_shared_memory_type=mmap")

        def is_ready():
            return subprocess.run([tool("pg_isready"), "-q", "-d", url], check=False, **quiet).returncode == 0

        with servers.Server(command, folder, port, url, user=USER, is_ready=is_ready) as standby:
            segment = (folder / "data/postmaster.pid").read_text().splitlines()[6].split()[1]
            subprocess.run([servers.program("ipcrm"), "--shmem-id", segment], env=without_preload(), check=True)
            yield standby
