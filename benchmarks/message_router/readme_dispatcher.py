"""The limiter and the router of the README's dispatcher."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.message_router import HttpPeerService, MessageRouter
from peercore.services.rate_limiter import RateLimitConfig, TokenBucketRateLimiter
from peercore.services.registry import ServiceRegistry

PER_MINUTE = BURST = 10**8  # no tenant has to wait

Agent = tuple[str, str, str]
"""An agent's id, endpoint and capability."""


@asynccontextmanager
async def limiter_and_router(
    agents: list[Agent], registry_dir: Path | None = None
) -> AsyncIterator[tuple[TokenBucketRateLimiter, MessageRouter]]:
    """Yield both, with these agents registered. With `registry_dir`, the registry is a `ServiceRegistry`."""
    limiter = TokenBucketRateLimiter(RateLimitConfig(requests_per_minute=PER_MINUTE, burst_size=BURST))
    async with PooledConnectionManager() as pool:
        router = MessageRouter(HttpPeerService(pool, path="/run"))
        router.registry = DistributedRegistry("gateway") if registry_dir is None else ServiceRegistry(str(registry_dir))
        register = router.registry.register_local if registry_dir is None else router.registry.register_async
        for name, endpoint, capability in agents:
            await register(name, name, endpoint, [capability])
        yield limiter, router
