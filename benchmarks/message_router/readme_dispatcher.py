"""The limiter and the router of the README's dispatcher."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.message_router import HttpPeerService, MessageRouter
from peercore.services.rate_limiter import RateLimitConfig, TokenBucketRateLimiter

PER_MINUTE = BURST = 10**8  # no tenant has to wait

Agent = tuple[str, str, str]
"""An agent's id, endpoint and capability."""


@asynccontextmanager
async def limiter_and_router(agents: list[Agent]) -> AsyncIterator[tuple[TokenBucketRateLimiter, MessageRouter]]:
    """Yield both, with these agents registered."""
    limiter = TokenBucketRateLimiter(RateLimitConfig(requests_per_minute=PER_MINUTE, burst_size=BURST))
    async with PooledConnectionManager() as pool:
        router = MessageRouter(HttpPeerService(pool, path="/run"))
        router.registry = DistributedRegistry("gateway")
        for name, endpoint, capability in agents:
            await router.registry.register_local(name, name, endpoint, [capability])
        yield limiter, router
