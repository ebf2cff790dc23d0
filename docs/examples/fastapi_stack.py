"""A FastAPI application on v1.2's services, which one call switches to peercore.

This program sends a few requests to itself. To serve it instead, run `uvicorn fastapi_stack:app`.
"""

import asyncio
import logging
import sys

import httpx
from fastapi import FastAPI, HTTPException

import peercore

peercore.install()  # This is the only change. It must come before the services are imported.

from services.rate_limiter import RateLimitConfig, RateLimitMiddleware, TokenBucketRateLimiter  # noqa: E402
from services.registry import ServiceRegistry  # noqa: E402

registry = ServiceRegistry(auto_save=False)
limiter = TokenBucketRateLimiter(RateLimitConfig(requests_per_minute=1, burst_size=2))

app = FastAPI()
app.add_middleware(RateLimitMiddleware, rate_limiter=limiter)


@app.put("/agents/{name}")
async def register(name: str, endpoint: str, capability: str) -> str:
    registry.register(name, name, endpoint, [capability])
    return "registered"


@app.get("/providers/{capability}")
async def providers(capability: str) -> list[str]:
    if not (agents := registry.find_by_capability(capability)):
        raise HTTPException(404, f"no agent offers {capability}")
    return [agent.endpoint for agent in agents]


async def main() -> None:
    print("the limiter comes from", TokenBucketRateLimiter.__module__.partition(".")[0])
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://stack") as client:
        for method, path in [
            ("PUT", "/agents/ann?endpoint=http://ann:8000&capability=translate"),
            ("GET", "/providers/paint"),
            *[("GET", "/providers/translate")] * 2,  # A client may send a burst of two requests to each route.
        ]:
            response = await client.request(method, path)
            outcome = response.text if response.is_success else response.reason_phrase
            print(method, response.url.path, response.status_code, outcome)


if __name__ == "__main__":
    logging.basicConfig(stream=sys.stdout, format="log: %(message)s")
    asyncio.run(main())
