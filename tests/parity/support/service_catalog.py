"""The services that the common drop-in tests run on. A later service adds one entry to `SERVICES`."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from types import ModuleType
from typing import Any

from connection_pool_catalog import CONNECTION_POOL
from message_router_catalog import MESSAGE_ROUTER
from multi_hop_catalog import MULTI_HOP_ROUTER
from registry_catalog import DISTRIBUTED_REGISTRY, ENTRY_VALIDATOR, REGISTRY
from service_forms import Class, Dataclass, Method, SelfCall, Service, Suspending

# -- rate_limiter

_CHECK = Method("check_rate_limit", "(self, key, config=None)", ("key",), {"key": "key", "config": None})
_ENDPOINT_CHECK = Method(
    "check", "(self, client_id, path)", ("client", "/path"), {"client_id": "client", "path": "/path"}
)


def _suspending_check(module: ModuleType, body: Callable[[], Awaitable[Any]]) -> Callable[[], Coroutine[Any, Any, Any]]:
    class Suspending(module.TokenBucketRateLimiter):  # type: ignore[name-defined,misc]
        async def check_rate_limit(self, key: str, config: Any = None) -> Any:
            await body()
            return await super().check_rate_limit(key, config)

    endpoint = module.EndpointRateLimiter()
    endpoint._rate_limiter = Suspending(endpoint.default_config)
    return functools.partial(endpoint.check, "client", "/path")


def _config_of_three(limiter: Any, *arguments: Any) -> Any:
    config = type(limiter.default_config)
    return config(requests_per_minute=333, burst_size=3)


async def _refuse_all(limiter: Any, *arguments: Any) -> Any:
    return False, {"limit": 333}


def _shows_333(result: Any) -> bool:
    return bool(result[1]["limit"] == 333)


def _limiter_state(limiter: Any) -> Any:
    return dict(limiter._stats), list(limiter._buckets), dict(limiter._configs), limiter._cleanup_task


RATE_LIMITER = Service(
    "rate_limiter",
    classes=(
        Class(
            "TokenBucketRateLimiter",
            lambda module: module.TokenBucketRateLimiter(),
            "(default_config=None, cleanup_interval=300)",
            (
                _CHECK,
                Method("start", "(self)"),
                Method("stop", "(self)"),
                Method("get_stats", "(self)"),
                Method("reset", "(self, key=None)", ("key",), {"key": None}),
                Method("_cleanup_old_buckets", "(self)"),
                Method("set_config", "(self, key, config)", ("key", None), {"key": "k", "config": None}, False),
                Method("get_config", "(self, key)", ("key",), {"key": "key"}, False),
            ),
            _limiter_state,
        ),
        Class(
            "EndpointRateLimiter",
            lambda module: module.EndpointRateLimiter(),
            "(default_rpm=60, default_burst=10)",
            (
                _ENDPOINT_CHECK,
                Method("start", "(self)"),
                Method("stop", "(self)"),
                Method("get_stats", "(self)"),
                Method(
                    "set_limit",
                    "(self, path, requests_per_minute, burst_size=None)",
                    ("/p", 60),
                    {"path": "/p", "requests_per_minute": 60, "burst_size": 5},
                    False,
                ),
                Method("get_limit", "(self, path)", ("/p",), {"path": "/p"}, False),
            ),
            lambda endpoint: (_limiter_state(endpoint._rate_limiter), dict(endpoint._endpoint_configs)),
        ),
    ),
    functions=(
        Method("get_rate_limiter", "()", is_async=False),
        Method("get_endpoint_rate_limiter", "()", is_async=False),
        Method("init_rate_limiters", "()"),
        Method("shutdown_rate_limiters", "()"),
        Method("rate_limit", "(requests_per_minute=60, burst_size=None)", is_async=False),
        Method("strict_limit", "(func=None)", is_async=False),
        Method("standard_limit", "(func=None)", is_async=False),
        Method("generous_limit", "(func=None)", is_async=False),
    ),
    dataclasses=(
        Dataclass("RateLimitConfig", "", "30, 5, 10, 'other'"),
        Dataclass("RateLimitState", "", "1.5, 1000.0, 3, 990.0"),
    ),
    self_calls=(
        SelfCall("TokenBucketRateLimiter", _CHECK, "", "get_config", _config_of_three, _shows_333),
        SelfCall(
            "EndpointRateLimiter", _ENDPOINT_CHECK, "", "get_limit", _config_of_three, _shows_333, is_native=False
        ),
        SelfCall(
            "EndpointRateLimiter",
            _ENDPOINT_CHECK,
            "_rate_limiter",
            "check_rate_limit",
            _refuse_all,
            _shows_333,
            is_native=False,
        ),
    ),
    suspending=Suspending(
        _suspending_check, "check_rate_limit", lambda result: type(result) is tuple and result[0] is True
    ),
    sample="asyncio.run(module.TokenBucketRateLimiter().get_stats())",
)


# -- persistent_offline_queue: its objects use the file of the default path, in the working folder


def _suspending_stats(module: ModuleType, body: Callable[[], Awaitable[Any]]) -> Callable[[], Coroutine[Any, Any, Any]]:
    class Suspending(module.PersistentOfflineQueue):  # type: ignore[name-defined,misc]
        async def initialize(self) -> None:
            await body()
            await super().initialize()

    return Suspending().get_stats


_STORED = {"sender_id": "a", "recipient_id": "b", "message_type": "m", "payload": {"n": 1}}
_STORED_FIELDS = "'id', 'a', 'b', 'm', {'n': 1}, 5, datetime.datetime(2026, 1, 2), datetime.datetime(2026, 1, 5)"

PERSISTENT_OFFLINE_QUEUE = Service(
    "persistent_offline_queue",
    classes=(
        Class(
            "PersistentOfflineQueue",
            lambda module: module.PersistentOfflineQueue(),
            "(db_path='data/offline_queue.db')",
            (
                Method("initialize", "(self)"),
                Method(
                    "enqueue",
                    "(self, sender_id, recipient_id, message_type, payload, priority=5, ttl_hours=72, max_retries=5)",
                    tuple(_STORED.values()),
                    {**_STORED, "priority": 1, "ttl_hours": 2, "max_retries": 3},
                ),
                Method("mark_peer_online", "(self, peer_id)", ("b",), {"peer_id": "b"}),
                Method("mark_peer_offline", "(self, peer_id)", ("b",), {"peer_id": "b"}),
                Method("mark_delivered", "(self, message_id)", ("unknown",), {"message_id": "unknown"}),
                Method(
                    "mark_failed",
                    "(self, message_id, error)",
                    ("unknown", "why"),
                    {"message_id": "unknown", "error": "why"},
                ),
                Method("get_messages_for_retry", "(self)"),
                Method("cleanup_expired", "(self, max_age_days=7)", (7,), {"max_age_days": 7}),
                Method("get_stats", "(self)"),
                Method("close", "(self)"),
            ),
            lambda queue: (queue._initialized, queue.db_path.exists()),
        ),
    ),
    functions=(Method("create_offline_queue", "(db_path='data/offline_queue.db')"),),
    dataclasses=(
        Dataclass(
            "QueuedMessage",
            f"{_STORED_FIELDS}, module.MessageStatus.PENDING, 0, 5",
            f"{_STORED_FIELDS}, module.MessageStatus.FAILED, 4, 5, datetime.datetime(2026, 1, 3)",
        ),
        Dataclass("QueueStats", "0, 0, 0, 0, {}", "6, 3, 2, 1, {'b': 3}"),
    ),
    self_calls=(),
    suspending=Suspending(_suspending_stats, "initialize", lambda result: type(result).__name__ == "QueueStats"),
    sample="asyncio.run(module.PersistentOfflineQueue().get_stats())",
)


# -- message_queue


async def _deliver(target_id: str, message_type: str, payload: Any) -> bool:
    return True


MESSAGE_QUEUE = Service(
    "message_queue",
    classes=(
        Class(
            "MessageQueue",
            lambda module: module.MessageQueue(),
            "(max_retries=3, backoff=None)",
            (
                Method(
                    "enqueue",
                    "(self, target_id, message_type, payload)",
                    ("t", "m", {"n": 1}),
                    {"target_id": "t", "message_type": "m", "payload": {"n": 1}},
                ),
                Method("start_retry_processor", "(self, send_func)", (_deliver,), {"send_func": _deliver}),
                Method("stop_retry_processor", "(self)"),
                Method("_process_queue", "(self, send_func)", (_deliver,), {"send_func": _deliver}),
                Method("get_queue_size", "(self)", is_async=False),
                Method("get_stats", "(self)", is_async=False),
            ),
            lambda queue: (queue.get_stats(), list(queue._queue), queue._retry_task),
        ),
        Class(
            "ExponentialBackoff",
            lambda module: module.ExponentialBackoff(),
            "(initial_delay=1.0, max_delay=60.0, multiplier=2.0, jitter_percent=0.2)",
            (Method("get_delay", "(self, retry_count)", (2,), {"retry_count": 2}, is_async=False),),
            lambda backoff: (backoff.initial_delay, backoff.max_delay, backoff.multiplier, backoff.jitter_percent),
        ),
    ),
    functions=(),
    dataclasses=(
        Dataclass(
            "QueuedMessage",
            "'t', 'm', {}",
            "'t', 'm', {'n': 1}, 2, datetime.datetime(2026, 1, 2), datetime.datetime(2026, 1, 3)",
        ),
    ),
    self_calls=(),
    suspending=None,
    sample="[module.MessageQueue().get_stats(), module.ExponentialBackoff(jitter_percent=0).get_delay(3)]",
    home="peer_service",
)

SERVICES = (
    *(RATE_LIMITER, PERSISTENT_OFFLINE_QUEUE, MESSAGE_QUEUE),
    *(REGISTRY, DISTRIBUTED_REGISTRY, ENTRY_VALIDATOR, CONNECTION_POOL),
    MESSAGE_ROUTER,
    MULTI_HOP_ROUTER,
)


# -- walking over them


def each_class() -> Iterator[tuple[Service, Class]]:
    for service in SERVICES:
        for class_ in service.classes:
            yield service, class_


def each_method(is_async: bool | None = None) -> Iterator[tuple[Service, Class, Method]]:
    for service, class_ in each_class():
        for method in class_.methods:
            if is_async is None or method.is_async == is_async:
                yield service, class_, method


def v1_2_signature(callable_: Any) -> str:
    """The signature without annotations, and without keyword-only parameters (additions)."""
    kinds = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
    parameters = [each for each in inspect.signature(callable_).parameters.values() if each.kind in kinds]
    return str(inspect.Signature([each.replace(annotation=each.empty) for each in parameters]))
