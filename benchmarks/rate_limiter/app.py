"""The server that is measured whole: FastAPI on v1.2's names. It is copied beside a `services` folder and run there."""

import importlib
import os
from typing import Any

from fastapi import FastAPI, HTTPException

rate_limiter = importlib.import_module("services.rate_limiter")
registry = importlib.import_module("services.registry").ServiceRegistry(f"data-{os.getpid()}")
for number in range(100):
    registry.register(f"agent-{number}", f"Agent {number}", f"http://127.0.0.1:{9000 + number}", ["chat"])

app = FastAPI()
never_reached = rate_limiter.RateLimitConfig(60, 100_000_000)
app.add_middleware(rate_limiter.RateLimitMiddleware, rate_limiter=rate_limiter.TokenBucketRateLimiter(never_reached))


@app.get("/agent/{entity_id}")
async def agent(entity_id: str) -> Any:
    """Look an agent up."""
    found = registry.find_by_id(entity_id)
    if found is None:
        raise HTTPException(404)
    return {"entity_id": found.entity_id, "endpoint": found.endpoint, "capabilities": found.capabilities}


@app.get("/health")
async def health() -> Any:
    """Tell whose limiter this is."""
    return {"status": "healthy", "module": rate_limiter.__name__}
