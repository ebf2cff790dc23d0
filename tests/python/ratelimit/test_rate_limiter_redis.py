"""What only the Redis store has: its keys, connections, outages and clusters."""

import asyncio
import gc
import logging
import random
import struct
import subprocess
import sys
import time
from contextlib import suppress
from types import SimpleNamespace

import pytest
from asgi_client import ask
from fastapi import FastAPI, Request, Response
from limiter_stores import cluster, command, limiter_on, name_with_address, replicated, sentinel, wait_for
from stream_proxy import proxy_to
from waiting import until

from benchmarks import servers
from peercore.base import redis_url
from peercore.metrics import Monitor
from peercore.ratelimit.redis_pipeline import Connections, Pipeline, pack, parse
from peercore.services.rate_limiter import RateLimitConfig, rate_limit

pytestmark = pytest.mark.integration


@pytest.fixture
def server():
    with servers.redis() as server:
        yield server


def complaints(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


def statistic(server, name):
    return int(command(server, "INFO").split(f"{name}:".encode())[1].split()[0])


@pytest.mark.parametrize("add_route", [FastAPI.add_api_route, FastAPI.add_route], ids=["fastapi", "starlette"])
async def test_a_plain_endpoint_waits_for_redis(server, add_route):
    @rate_limit(1, 2, limiter=limiter_on(server.url, name="a"))
    def endpoint(request: Request):
        return Response()

    add_route(app := FastAPI(), "/", endpoint)
    assert [(await ask(app)).status for _ in range(3)] == [200, 200, 429]
    assert command(server, "KEYS", "*") == [b"peercore:rl1:{a}:10.0.0.1:endpoint"]
    with pytest.raises(RuntimeError, match="cannot wait for Redis"):
        endpoint(None)


async def test_a_bucket_is_one_key_that_expires_once_it_is_full_and_its_window_is_over(server):
    limiter = limiter_on(server.url, name="a")
    await limiter.check_rate_limit("window", RateLimitConfig(60, 10, 500))
    await limiter.check_rate_limit("refill", RateLimitConfig(0.06, 10, 500), cost=2)
    prefix = b"peercore:rl1:{a}:"
    assert sorted(command(server, "KEYS", "*")) == [prefix + b"refill", prefix + b"window"]
    assert 400 < command(server, "TTL", prefix + b"window") <= 500
    assert 1900 < command(server, "TTL", prefix + b"refill") <= 2000


async def test_a_refund_keeps_the_expiry_of_a_longer_window(server):
    limiter = limiter_on(server.url, 10, 60, name="a", enforce_window=True)
    await limiter.check_rate_limit("k", RateLimitConfig(100, 100, 86_400), cost=50)
    await limiter.refund("k", 1)
    assert command(server, "TTL", "peercore:rl1:{a}:k") > 86_000


@pytest.mark.parametrize(("policy", "allowed"), [("local", 3), ("allow", 10), ("deny", 0)])
async def test_a_refund_during_an_outage_credits_the_fallback_bucket(server, policy, allowed):
    limiter = limiter_on(server.url, on_store_error=policy)
    server.kill()
    await limiter.allow("a", 10)
    await limiter.refund("a", 3)
    assert sum(await limiter.check_many(["a"] * 10)) == allowed


async def test_peek_writes_nothing_to_the_server(server):
    limiter = limiter_on(server.url, name="a")
    assert await limiter.allow("k")
    writes = statistic(server, "rdb_changes_since_last_save")
    assert [(await limiter.peek(key))["remaining"] for key in ("k", "new")] == [9, 10]
    assert statistic(server, "rdb_changes_since_last_save") == writes


@pytest.mark.parametrize(("policy", "remaining"), [("local", 6), ("allow", 10), ("deny", 0)])
async def test_peek_during_an_outage_reports_what_a_check_would_find(server, policy, remaining):
    limiter = limiter_on(server.url, on_store_error=policy)
    server.kill()
    await limiter.allow("a", 4)
    info = await limiter.peek("a")
    assert (info["remaining"], info.get("retry_after")) == (remaining, None if remaining else 1.0)
    assert limiter._remote.fallbacks == 1


async def test_a_bucket_of_version_1_is_read_even_from_a_clock_that_was_ahead(server):
    command(server, "SET", "peercore:rl1:{a}:k", struct.pack("<4d", 3.0, 4e9, 4e9, 7.0))
    limiter = limiter_on(server.url, name="a")
    assert (await limiter.check_rate_limit("k"))[1]["remaining"] == 2
    limiter.set_config("k", RateLimitConfig(60_000, 10))
    await limiter.acquire("k", 10)


async def test_checks_that_wait_together_go_out_in_one_write(server):
    limiters = [limiter_on(server.url) for _ in range(2)]
    await limiters[0].allow("warm")
    before = [statistic(server, "total_reads_processed") for _ in range(2)]
    assert all(await asyncio.gather(*(limiter.allow(str(key)) for limiter in limiters for key in range(40))))
    assert statistic(server, "total_reads_processed") - before[1] <= before[1] - before[0] + 2


async def test_a_burst_beyond_the_socket_buffers_is_exact(server):
    assert sum(await limiter_on(server.url, 15_000).check_many(["k" * 250] * 20_000)) == 15_000


async def test_a_forgotten_script_and_a_closed_idle_connection_go_unnoticed(server, caplog):
    limiter = limiter_on(server.url)
    for remaining, mishap in [(9, "SCRIPT FLUSH"), (8, "SCRIPT FLUSH"), (7, "CLIENT KILL TYPE normal")]:
        command(server, *mishap.split())
        assert (await limiter.check_rate_limit("a"))[1]["remaining"] == remaining
    assert complaints(caplog) == []


async def test_a_busy_loop_is_not_taken_for_an_outage(server, caplog):
    limiter = limiter_on(server.url, store_timeout=0.5)
    await limiter.allow("a")
    server.freeze()
    check = asyncio.create_task(limiter.allow("a"))
    for _ in range(3):
        await asyncio.sleep(0)
    server.thaw()
    command(server, "BLPOP", "nothing", 0.6)  # blocks the loop
    assert await check
    assert complaints(caplog) == []


@pytest.mark.parametrize("pause", ["after a response", "before a flush"])
async def test_a_pause_of_this_process_is_not_taken_for_silence(server, pause):
    connections = Connections(server.url, 0.5)
    pipeline, responses = Pipeline(connections, connections.first, asyncio.get_running_loop()), []

    def on_first(response):
        pipeline.add(pack(b"PING"), responses.append)
        if pause == "after a response":
            pipeline.flush()
        command(server, "BLPOP", "nothing", 0.6)  # blocks the loop
        responses.append(response)

    connections.idle[connections.first] = [connections.connect(connections.first)]
    pipeline.add(pack(b"PING"), on_first)
    pipeline.flush()
    command(server, "BLPOP", "nothing", 0.1)
    pipeline._on_timer()
    pipeline.flush()
    await until(lambda: len(responses) == 2)
    assert responses == [b"PONG"] * 2


async def test_an_acquire_that_is_cancelled_on_its_way_gives_its_tokens_back(server):
    limiter = limiter_on(server.url)
    task = asyncio.create_task(limiter.acquire("a", 10))
    await asyncio.sleep(0)
    task.cancel()
    await limiter.acquire("a", 10)


def test_a_connection_in_a_garbage_cycle_is_closed_without_a_warning(server):
    connections = Connections(server.url, 30)
    cycle = [connections.connect(connections.first)]
    cycle.append(cycle)
    socket = cycle[0]._sock
    gc.collect()  # puts the socket before its connection in the collector's list
    del cycle, socket
    wait_for(lambda: gc.collect() >= 0 and command(server, "CLIENT", "LIST").count(b"\n") == 1)


def test_the_methods_without_await_say_why_they_cannot_work(server):
    limiter = limiter_on(server.url)
    for method in (limiter.check_now, limiter.allow_now, limiter.check_many_now):
        with pytest.raises(RuntimeError, match="cannot wait for Redis"):
            method(("a",))


@pytest.mark.parametrize(("mishap", "mend"), [("kill", "start"), ("freeze", "thaw")])
async def test_an_outage_under_load_is_decided_as_chosen_told_once_and_ends_by_itself(server, caplog, mishap, mend):
    policies = {"local": 10, "allow": 50, "deny": 0}
    limiters = {policy: limiter_on(server.url, on_store_error=policy, store_timeout=0.5) for policy in policies}
    monitor, calls = Monitor(**limiters), dict.fromkeys(policies, 0)

    async def load(policy):
        while limiters[policy]._remote.error is None:
            await limiters[policy].allow("load")
            calls[policy] += 1

    tasks = asyncio.gather(*(load(policy) for policy in policies for _ in range(20)))
    await until(lambda: min(calls.values()) > 100)
    getattr(server, mishap)()
    await tasks
    for policy, limiter in limiters.items():
        stats = await limiter.get_stats()
        assert stats["allowed"] + stats["denied"] == calls[policy]
        assert sum(await limiter.check_many(["a"] * 50)) == policies[policy]
    assert (await limiters["deny"].check_rate_limit("a"))[1]["retry_after"] == 1.0
    with pytest.raises(ConnectionError, match=f"cannot reset the buckets on {server.url}"):
        await limiters["deny"].reset()
    await limiters["local"].acquire("b")
    waiter = asyncio.create_task(limiters["deny"].acquire("b"))
    await until(lambda: limiters["deny"]._waiting.count)
    assert monitor.health()["status"] == "degraded"
    getattr(server, mend)()
    await until(lambda: monitor.health()["status"] == "healthy")
    await waiter
    assert [sum(await limiter.check_many(["a"] * 50)) for limiter in limiters.values()] == [10] * 3
    assert len(complaints(caplog)) == 1


async def test_a_server_that_refuses_writes_is_one_outage(server, caplog):
    command(server, "CONFIG", "SET", "maxmemory", 1)
    limiter = limiter_on(server.url)
    assert await limiter.allow("a")
    await until(lambda: statistic(server, "total_error_replies") >= 5)
    assert "OOM" in limiter._remote.error
    command(server, "CONFIG", "SET", "maxmemory", 0)
    await until(lambda: limiter._remote.error is None)
    assert len(complaints(caplog)) == 1


async def test_a_server_that_cannot_save_is_used_again_once_it_can(server):
    limiter = limiter_on(server.url, on_store_error="deny")
    command(server, "CONFIG", "SET", "save", "3600 1")
    (server.folder / "dump.rdb").mkdir()
    command(server, "BGSAVE")
    wait_for(lambda: b"rdb_last_bgsave_status:err" in command(server, "INFO"))
    assert not await limiter.allow("a")
    assert "MISCONF" in limiter._remote.error
    (server.folder / "dump.rdb").rmdir()
    command(server, "SAVE")
    await until(lambda: limiter._remote.error is None)
    assert await limiter.allow("a")


@pytest.mark.parametrize("serves_stale_data", ["yes", "no"])
async def test_a_demoted_server_behind_one_address_is_left(server, serves_stale_data):
    with servers.redis() as successor:
        async with proxy_to(server.url) as proxy:
            limiter = limiter_on(proxy.address, on_store_error="deny")
            connections = limiter._remote._client.connections  # as several threads leave them
            spare = [await asyncio.to_thread(connections.connect, connections.first) for _ in range(3)]
            connections.idle[connections.first] = spare
            assert await limiter.allow("a")
            proxy._target = successor.url
            command(server, "CONFIG", "SET", "replica-serve-stale-data", serves_stale_data)
            command(server, "REPLICAOF", "127.0.0.1", successor.port)
            assert not await limiter.allow("a")
            await until(lambda: limiter._remote.error is None)
            assert all([await limiter.allow("b") for _ in range(5)])


async def test_a_name_is_followed_though_its_old_server_still_works(server, monkeypatch):
    monkeypatch.setattr(redis_url, "CHECK_INTERVAL_S", 0.05)
    current = name_with_address(monkeypatch, server)
    limiter = limiter_on(f"redis://redis.test:{server.port}", store_timeout=0.3)
    await limiter.allow("a")
    await until(lambda: limiter._remote._client.connections._location)
    with servers.redis() as current[0]:
        while not command(current[0], "DBSIZE"):
            await limiter.allow("a")


@pytest.mark.slow
@pytest.mark.parametrize("mishap", ["kill", "freeze"])
async def test_sentinels_lead_to_the_next_primary(mishap):
    with replicated() as (primary, replica, url):
        limiter = limiter_on(url, on_store_error="deny", store_timeout=1)
        assert await limiter.allow("k", 4)
        wait_for(lambda: command(replica, "DBSIZE") == 1)
        getattr(primary, mishap)()
        assert not await limiter.allow("k")
        await until(lambda: limiter._remote.error is None)
        assert (await limiter.check_rate_limit("k"))[1]["remaining"] == 5


async def test_sentinels_and_data_have_their_own_users(server, caplog):
    rights = "~peercore:rl1:* +eval +evalsha +time +get +set +del +scan +select"
    command(server, "ACL", "SETUSER", "limiter", "on", ">s3cret/1", *rights.split())
    with sentinel(server, "user default off", "user finder on >s3cret@2 +sentinel|master") as guarded:
        url = guarded.url.replace("//", f"//limiter:s3cret%2F1@127.0.0.1:{servers.free_port()},") + "/2"
        limiter = limiter_on(f"{url}?sentinel_username=finder&sentinel_password=s3cret@2", on_store_error="deny")
        assert await limiter.allow("a")
        assert b"db2:keys=1" in command(server, "INFO", "keyspace")
        refused = limiter_on(f"{url}?sentinel_password=s3cret", on_store_error="deny")
        assert not await refused.allow("a")
        assert "?sentinel_password= is wrong" in refused._remote.error
        assert "s3cret" not in f"{caplog.text} {limiter!r} {refused!r}"


async def test_a_sentinel_that_is_addressed_wrongly_is_named_as_the_cause(server):
    with sentinel(server) as watcher:
        for url, cause in [
            (watcher.url + "2", "No such master"),
            (f"redis://127.0.0.1:{watcher.port}", "+sentinel://"),
        ]:
            limiter = limiter_on(url)
            await limiter.allow("a")
            assert cause in limiter._remote.error


async def test_the_urls_of_redis_py_work_without_further_permissions():
    user = "--user limiter on >p@ss ~peercore:rl1:* +eval +evalsha +time +get +set +del +scan +select"
    options = "max_connections=20&timeout=3&health_check_interval=1&retry_on_timeout=true&protocol=3&decode_responses=1"
    with servers.redis("--unixsocket", "redis.sock", *user.split()) as server:
        urls = [
            f"valkey://limiter:p%40ss@127.0.0.1:{server.port}/1?{options}&socket_keepalive=true",
            f"redis://127.0.0.1:{server.port}?db=1&username=limiter&password=p@ss",
            f"unix://limiter:p%40ss@{server.folder}/redis.sock?db=1&{options}",
        ]
        for taken, url in enumerate(urls, 1):
            limiter = limiter_on(url, name="a", on_store_error="deny")
            assert (await limiter.check_rate_limit("k"))[1]["remaining"] == 10 - taken


@pytest.mark.parametrize(
    ("userinfo", "options"),
    [
        *[(userinfo, ["--requirepass", "right"]) for userinfo in (":s3cret@", "nobody:s3cret@", "")],
        (":s3cret@", []),
        (":s3cret@", ["--rename-command", "AUTH", "OTHER"]),
    ],
)
async def test_a_wrong_password_is_reported_as_that_and_not_shown(userinfo, options, caplog):
    with servers.redis(*options) as server:
        limiter = limiter_on(f"redis://{userinfo}127.0.0.1:{server.port}")
        assert await limiter.allow("a")
        (record,) = caplog.records
        health = Monitor(limiter=limiter).health()
        assert (record.levelname, health["status"]) == ("ERROR", "degraded")
        assert "authentication failed, check the user and password" in record.getMessage()
        assert "s3cret" not in f"{caplog.text} {limiter!r} {health}"


async def test_the_documented_permissions_are_enough(server):
    commands = ["+eval", "+evalsha", "+time", "+get", "+set", "+del", "+scan"]
    command(server, "ACL", "SETUSER", "limiter", "on", ">s3cret", "~peercore:rl1:*", *commands)
    limiter = limiter_on(f"redis://limiter:s3cret@127.0.0.1:{server.port}", on_store_error="deny")
    assert await limiter.allow("a", 10)
    await limiter.reset()
    assert await limiter.allow("a", 10)


@pytest.mark.parametrize("missing", ["get", "set", "evalsha"])
async def test_a_missing_permission_is_named_and_is_one_outage(server, missing):
    command(server, "ACL", "SETUSER", "limiter", "on", ">p", "~*", "+@all", f"-{missing}")
    limiter = limiter_on(server.url.replace("//", "//limiter:p@"), on_store_error="deny")
    assert not await limiter.allow("a")
    assert await limiter._remote._client.probe(0)
    assert "a permission is missing" in limiter._remote.error
    command(server, "ACL", "SETUSER", "limiter", f"+{missing}")
    await until(lambda: limiter._remote.error is None)
    assert command(server, "DBSIZE") == 0


async def test_a_server_is_reached_though_connecting_always_takes_too_long(server, monkeypatch):
    limiter = limiter_on(server.url, on_store_error="deny")
    connections = limiter._remote._client.connections
    connections.connect_timeout, connect = 0.01, connections.connect
    monkeypatch.setattr(connections, "connect", lambda address: time.sleep(0.2) or connect(address))
    await limiter.allow("a")
    await until(lambda: limiter._remote.error is None)
    assert await limiter.allow("a")


async def test_tls_with_a_password_and_a_database(authority):
    certificate, port = authority.issue("redis"), servers.free_port()
    tls = ["--tls-port", port, "--tls-cert-file", certificate.certificate_file, "--tls-key-file", certificate.key_file]
    with servers.redis(*map(str, tls), "--tls-auth-clients", "no", "--requirepass", "a/b"):
        url = f"rediss://:a%2Fb@127.0.0.1:{port}/3"
        trusting = limiter_on(f"{url}?ssl_ca_certs={authority.ca_file}", 3000, on_store_error="deny")
        assert sum(await trusting.check_many(["k" * 250] * 4000)) == 3000
        assert await trusting.allow("again")
        doubting = limiter_on(url, on_store_error="deny")
        assert not await doubting.allow("a")
        assert "certificate verify failed" in doubting._remote.error


async def test_tls_to_the_sentinels_and_the_primary(authority):
    certificate, ports = authority.issue("redis"), [servers.free_port() for _ in range(2)]
    tls = {"cert-file": certificate.certificate_file, "key-file": certificate.key_file, "auth-clients": "no"}
    tls |= {"ca-cert-file": authority.ca_file, "replication": "yes"}
    options = [str(word) for name, value in (tls | {"port": ports[0]}).items() for word in (f"--tls-{name}", value)]
    settings = [f"tls-{name} {value}" for name, value in (tls | {"port": ports[1]}).items()]
    with servers.redis(*options), sentinel(SimpleNamespace(port=ports[0]), *settings):
        url = f"rediss+sentinel://127.0.0.1:{ports[1]}/main?ssl_ca_certs={authority.ca_file}"
        assert await limiter_on(url, on_store_error="deny").allow("a")


def test_a_missing_library_names_its_extra():
    code = "import sys; sys.modules['redis'] = None; from peercore.services.rate_limiter import *\n"
    code += "EndpointRateLimiter(store='redis://127.0.0.1:1')"
    assert "peercore[redis]" in subprocess.run([sys.executable, "-c", code], capture_output=True, text=True).stderr


def test_the_parser_waits_for_whole_responses_and_refuses_garbage():
    whole = b"*4\r\n:-1\r\n$-1\r\n+OK\r\n" + pack(b"\r\n", b"")
    assert parse(whole, 0) == ([-1, None, b"OK", [b"\r\n", b""]], len(whole))
    for end in range(len(whole)):
        with pytest.raises(EOFError):
            parse(whole[:end], 0)
    chance = random.Random(1)
    for _ in range(5000):
        data = b"".join(
            chance.choices([b"*", b"$", b":", b"-", b"1", b"99999999999", b"\r\n", b"\xff", b"*1\r\n"], k=9)
        )
        with suppress(EOFError, ValueError):
            assert 0 < parse(data, 0)[1] <= len(data)


def node_id(node):
    return command(node, "CLUSTER", "MYID")


async def test_a_slot_that_moves_under_load_loses_no_token(caplog):
    with cluster() as nodes:
        limiters = [limiter_on(node.url, 10**6, name="a") for node in nodes]
        keys, rounds = [str(number) for number in range(20)], 0

        async def check():
            nonlocal rounds
            results = await asyncio.gather(*(each.check_rate_limit(key) for each in limiters for key in keys))
            rounds += 3
            assert min(info["remaining"] for _, info in results) == 10**6 - rounds
            assert await limiters[0].allow(f"new {rounds}")
            assert (await limiters[1].get_stats())["active_buckets"] == 20 + rounds // 3

        await check()
        slot = command(nodes[0], "CLUSTER", "KEYSLOT", "a")
        target, other, source = sorted(nodes, key=lambda node: command(node, "DBSIZE"))
        command(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", node_id(source))
        command(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", node_id(target))
        while some := command(source, "CLUSTER", "GETKEYSINSLOT", slot, 6):
            command(source, "MIGRATE", "127.0.0.1", target.port, "", 0, 30_000, "KEYS", *some)
            await check()
        for node in (target, source, other):
            command(node, "CLUSTER", "SETSLOT", slot, "NODE", node_id(target))
            await check()
        await limiters[2].reset()
        assert command(target, "DBSIZE") == 0
        assert complaints(caplog) == []


@pytest.mark.slow
async def test_a_cluster_is_found_again_when_the_node_of_the_url_fails_over():
    with cluster("--cluster-node-timeout", "1000", "--repl-diskless-sync-delay", "0", spare=1) as nodes:
        _, _, primary, replica = nodes  # the name "a" is in the last third
        command(replica, "CLUSTER", "REPLICATE", node_id(primary))
        wait_for(lambda: all(b"slave" in command(node, "CLUSTER", "NODES") for node in nodes))
        limiter = limiter_on(primary.url, name="a", on_store_error="deny")
        assert await limiter.allow("k", 4)
        wait_for(lambda: command(replica, "DBSIZE") == 1)
        primary.kill()
        assert not await limiter.allow("k")
        await until(lambda: limiter._remote.error is None)
        assert (await limiter.check_rate_limit("k"))[1]["remaining"] == 5
