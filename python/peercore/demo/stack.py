"""A small v1.2 stack that knows nothing of peercore. The act `switch` copies it to ``server.py`` and runs it there."""

import os

from fastapi import FastAPI, HTTPException
from services.rate_limiter import RateLimitConfig, RateLimitMiddleware, TokenBucketRateLimiter
from services.registry import ServiceRegistry

registry = ServiceRegistry(auto_save=False)
for number in range(100):
    registry.register(f"agent-{number}", f"Agent {number}", f"http://127.0.0.1:{9000 + number}", ["chat"])

logins = TokenBucketRateLimiter(RateLimitConfig(requests_per_minute=1, burst_size=10))
app = FastAPI()
app.add_middleware(RateLimitMiddleware, rate_limiter=TokenBucketRateLimiter(RateLimitConfig(60, 1_000_000)))


@app.get("/agents/{entity_id}")
async def agent(entity_id: str) -> dict[str, object]:
    """Look an agent up."""
    if (found := registry.find_by_id(entity_id)) is None:
        raise HTTPException(404)
    return {"name": found.entity_name, "endpoint": found.endpoint, "capabilities": found.capabilities}


@app.get("/login")
async def login() -> str:
    """Admit ten logins, and then one a minute."""
    allowed, _ = await logins.check_rate_limit("everybody")
    if not allowed:
        raise HTTPException(429)
    return "welcome"


@app.get("/health")
async def health() -> dict[str, object]:
    """Tell which worker this is, and where its services come from."""
    return {"worker": os.getpid(), "limiter": TokenBucketRateLimiter.__module__}


print("loaded", flush=True)
