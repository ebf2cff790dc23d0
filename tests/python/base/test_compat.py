"""v1.2's side of the changed defaults for a whole process: `install(compat=...)`, `run --compat`, PEERCORE_COMPAT."""

from datetime import UTC, datetime, timedelta
from operator import attrgetter

import pytest
from stack_process import copy_stack, python, run_code

import peercore
from peercore import compat
from peercore.overlay import children
from peercore.registry.service_info import ServiceInfo
from peercore.services.connection_pool import CircuitBreaker, PooledConnectionManager, WebSocketConnectionPool
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.entry_validator import EntrySignatureValidator
from peercore.services.message_queue import ExponentialBackoff, MessageQueue
from peercore.services.message_router import MessageRouter
from peercore.services.multi_hop_router import MultiHopRouter
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
from peercore.services.rate_limiter import EndpointRateLimiter, RateLimitMiddleware, TokenBucketRateLimiter, rate_limit
from peercore.services.registry import ServiceRegistry


def _alive_after_a_day(**options):
    heard = datetime.now(UTC) - timedelta(days=1, seconds=10)
    return ServiceInfo("a", "A", "http://a", [], heard, heard).is_alive(**options)


SEEN = {
    "limiter": lambda **options: TokenBucketRateLimiter(**options).max_buckets,
    "limits by path": lambda **options: EndpointRateLimiter(**options)._rate_limiter.max_buckets,
    "middleware": lambda **options: RateLimitMiddleware(None, EndpointRateLimiter(), **options)._raise_on_limit,
    "decorator": lambda **options: rate_limit(**options)(print).rate_limiter.max_buckets,
    "offline queue": lambda **options: PersistentOfflineQueue("queue.db", **options)._options.text_timestamps,
    "queue in memory": lambda **options: MessageQueue(**options).max_queue_size,
    "back-off": lambda **options: ExponentialBackoff(**options).cap_before_jitter,
    "registry": lambda **options: DistributedRegistry("a", **options)._to_self,
    "agents": lambda **options: ServiceRegistry(**options)._table.v1_2,
    "heartbeats": _alive_after_a_day,
    "validator": lambda **options: EntrySignatureValidator(**options).allow_unsigned_dev,
    "breaker": lambda **options: CircuitBreaker(**options)._v1_2,
    "HTTP pool": lambda **options: PooledConnectionManager(**options)._options.v1_2,
    "WebSocket pool": lambda **options: WebSocketConnectionPool(**options)._options.queue_unknown_peers,
    "router": lambda **options: MessageRouter(**options)._options.v1_2,
    "multi-hop router": lambda **options: MultiHopRouter("a", **options)._options.v1_2,
}


@pytest.mark.parametrize("see", SEEN.values(), ids=SEEN)
def test_an_object_has_the_side_of_the_process_unless_it_is_made_with_its_own(see, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    old, new = see(compat="v1.2"), see(compat="native")
    assert old != new
    assert see() == new
    monkeypatch.setattr(compat, "_process_has_v1_2", True)
    assert see() == old
    assert see(compat="native") == new


def _middleware(**options):
    return RateLimitMiddleware(None, EndpointRateLimiter(), **options)


# How to make an object, the attribute that holds an option, and values that differ from v1.2's.
EXPLICIT = [
    (TokenBucketRateLimiter, "{}", {"max_buckets": 100_000}),
    (lambda **options: EndpointRateLimiter(**options)._rate_limiter, "{}", {"max_buckets": 3}),
    (_middleware, "_{}", {"raise_on_limit": False, "integer_retry_after": False}),
    (_middleware, "_{}", {"apply_endpoint_limits": True, "ipv6_prefix": 64}),
    (WebSocketConnectionPool, "_options.{}", {"flush_on_accept": True, "max_queued_per_peer": 0, "queue_ttl": 3600.0}),
    (WebSocketConnectionPool, "_options.{}", {"queue_unknown_peers": False, "ignore_unknown_options": False}),
    (WebSocketConnectionPool, "_options.{}", {"max_messages_per_minute": None}),
    (MessageRouter, "_options.{}", {"dedup_failed": False, "dedup_ttl": 3600.0, "dedup_max_ids": 100_000}),
    (MessageRouter, "_options.{}", {"raise_transport_errors": False, "anycast": "ranked", "multicast_self": False}),
    (MessageRouter, "_options.{}", {"multicast_concurrency": 100, "anycast_strict_target": True}),
    (MessageRouter, "_options.{}", {"use_routing_table": True}),
    (ExponentialBackoff, "{}", {"cap_before_jitter": False}),
]


@pytest.mark.parametrize(
    ("make", "attribute", "name", "value"),
    [(make, attribute, *each) for make, attribute, options in EXPLICIT for each in options.items()],
)
def test_an_argument_wins_even_if_it_is_the_native_default(make, attribute, name, value, monkeypatch):
    see = attrgetter(attribute.format(name))
    assert see(make(compat="v1.2")) != value
    assert see(make(compat="v1.2", **{name: value})) == value
    monkeypatch.setattr(compat, "_process_has_v1_2", True)
    assert see(make(**{name: value})) == value


CALLS_THAT_NEED_V1_2 = """
import asyncio, json, os
from services.persistent_offline_queue import PersistentOfflineQueue
from services.rate_limiter import RateLimitConfig, TokenBucketRateLimiter

async def main():
    limiter = TokenBucketRateLimiter(RateLimitConfig(60, 1))
    await limiter.check_rate_limit("a")
    _, info = await limiter.check_rate_limit("a")
    assert str(info["retry_after"]).isdigit()            # the only form that HTTP's Retry-After has
    queue = PersistentOfflineQueue(f"{os.getpid()}.db")
    await queue.enqueue("a", "b", "note", {})
    (message,) = await queue.mark_peer_online("b")
    assert json.loads(json.dumps(message.created_at)) < message.expires_at
    await queue.close()
    print("as in v1.2")

asyncio.run(main())
"""


@pytest.fixture
def stack(tmp_path):
    root = copy_stack(tmp_path)
    (root / "calls.py").write_text(CALLS_THAT_NEED_V1_2)
    return root


@pytest.mark.integration
def test_run_gives_the_program_and_its_children_the_old_side(stack):
    assert "AssertionError" in python("-m", "peercore", "run", "calls.py", cwd=stack).stderr
    child = "import subprocess, sys; sys.exit(subprocess.call([sys.executable, 'calls.py']))"
    for program in (["calls.py"], ["-c", child]):
        done = python("-m", "peercore", "run", "--compat", "v1.2", *program, cwd=stack)
        assert done.stdout == "as in v1.2\n", done.stderr


@pytest.mark.integration
def test_the_variable_does_the_same_with_and_without_run(stack):
    environ = {children.COMPAT: "v1.2"}
    assert python("-m", "peercore", "run", "calls.py", cwd=stack, environ=environ).stdout == "as in v1.2\n"
    environ |= {children.MODULES: "all"}
    done = python("calls.py", cwd=stack, path=[children.STARTUP_FOLDER], environ=environ)
    assert done.stdout == "as in v1.2\n", done.stderr


def test_install_chooses_and_uninstall_takes_back():
    code = """
        import peercore
        from peercore.services.rate_limiter import TokenBucketRateLimiter as Limiter
        peercore.install(compat="v1.2")
        peercore.install()
        assert Limiter().max_buckets is None
        peercore.uninstall("registry")
        assert Limiter().max_buckets is None
        peercore.uninstall()
        assert Limiter().max_buckets == 100_000
    """
    run_code(code)


def test_another_version_is_refused_and_nothing_installed(stack):
    with pytest.raises(ValueError, match=r"compat must be 'v1\.2'"):
        peercore.install(compat="v1.1")
    assert peercore.installed() == {}
    for version in ("v1.1", ""):  # the latter as an unset variable of a shell gives it
        done = python("-m", "peercore", "run", f"--compat={version}", "calls.py", cwd=stack)
        assert (done.returncode, done.stdout) == (2, "")
        assert "compat must be 'v1.2'" in done.stderr


def test_commands_of_peercore_itself_keep_the_native_side(monkeypatch):
    monkeypatch.setattr(compat, "_process_has_v1_2", True)
    from peercore.cli import main

    with pytest.raises(SystemExit):
        main(["--version"])
    assert not compat.check_compat(None)
