"""Stores for rate limiters: shared memory that is removed afterwards, a Redis Cluster, and Redis with sentinels."""

import glob
import socket
import time
import uuid
from contextlib import ExitStack, contextmanager
from pathlib import Path

import redis

from benchmarks import servers
from peercore.base.shared_memory import path_of, remove
from peercore.services.rate_limiter import RateLimitConfig, TokenBucketRateLimiter

SLOW = 0.001
"""Requests a minute at which no test sees a refill."""


def limiter_on(store, burst=10, rate=SLOW, **options):
    """A limiter whose server never seems to be away just because the machine is busy."""
    return TokenBucketRateLimiter(RateLimitConfig(rate, burst), store=store, **{"store_timeout": 30, **options})


def shm_files(url):
    """Return the files that the limiters of a store map."""
    return sorted(Path(each) for each in glob.glob(path_of(f"{url.removeprefix('shm://')}.{'?' * 32}")))


def remove_shm_files(url):
    for path in shm_files(url):
        remove(str(path))


@contextmanager
def shared_memory():
    url = f"shm://test-{uuid.uuid4().hex}"
    try:
        yield url
    finally:
        remove_shm_files(url)


def command(server, *words, password=None):
    """The server's response as it is, without redis-py's conversions."""
    connection = redis.Connection(host="127.0.0.1", port=server.port, password=password, protocol=2, socket_timeout=60)
    try:
        connection.send_command(*words)
        return connection.read_response()
    finally:
        connection.disconnect()


def wait_for(condition):
    give_up = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < give_up, "it never came about"
        time.sleep(0.02)


@contextmanager
def sentinel(primary, *settings):
    """A sentinel that watches `primary` as the service "main". `settings` are lines of its file."""
    port = servers.free_port()
    lines = ["bind 127.0.0.1", f"port {port}", f"sentinel monitor main 127.0.0.1 {primary.port} 1", *settings, ""]
    with servers.temporary_folder() as folder:
        (folder / "sentinel.conf").write_text("\n".join(lines))
        start = [servers.program("redis-server"), "sentinel.conf", "--sentinel"]
        url = f"redis+sentinel://127.0.0.1:{port}/main"
        with servers.Server(start, folder, port, url, is_ready=lambda: servers.redis_responds(port)) as server:
            yield server


@contextmanager
def replicated():
    """A primary, its replica, and two sentinels that fail over within seconds."""
    with ExitStack() as stack:
        primary = stack.enter_context(servers.redis("--repl-diskless-sync-delay", "0"))
        replica = stack.enter_context(servers.redis("--replicaof", "127.0.0.1", str(primary.port)))
        wait_for(lambda: b"master_link_status:up" in command(replica, "INFO"))
        quick = "sentinel down-after-milliseconds main 1000", "sentinel failover-timeout main 2000"
        sentinels = [stack.enter_context(sentinel(primary, *quick)) for _ in range(2)]
        for each in sentinels:
            wait_for(
                lambda each=each: all(command(each, "SENTINEL", what, "main") for what in ("REPLICAS", "SENTINELS"))
            )
        yield primary, replica, f"redis+sentinel://{','.join(f'127.0.0.1:{each.port}' for each in sentinels)}/main"


def name_with_address(monkeypatch, server):
    """Make "redis.test" resolve to a server, and return a list in which a test can replace that."""
    current, resolve = [server], socket.getaddrinfo

    def getaddrinfo(host, port, *arguments, **options):
        host, port = ("127.0.0.1", current[0].port) if host == "redis.test" else (host, port)
        return resolve(host, port, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    return current


@contextmanager
def cluster(*options, spare=0):
    """Three primaries with a third of the slots each, and `spare` nodes without slots."""
    with ExitStack() as stack:
        nodes, buses = [], []
        for _ in range(3 + spare):
            buses.append(servers.free_port())
            own = ("--cluster-enabled", "yes", "--cluster-port", str(buses[-1]))
            nodes.append(stack.enter_context(servers.redis(*own, *options)))
        for number, node in enumerate(nodes):
            command(node, "CLUSTER", "SET-CONFIG-EPOCH", number + 1)
            if number < 3:
                command(node, "CLUSTER", "ADDSLOTSRANGE", 16384 * number // 3, 16384 * (number + 1) // 3 - 1)
            for other, bus in zip(nodes[:number], buses, strict=False):
                command(node, "CLUSTER", "MEET", "127.0.0.1", other.port, bus)
        wait_for(lambda: all(b"cluster_state:ok" in command(node, "CLUSTER", "INFO") for node in nodes))
        yield nodes
