"""Relays a model's answers to users within their quotas, and reports each answer to a billing webhook."""

import asyncio
import json
import logging
import math
import os
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import FastAPI, Header, HTTPException
from fastapi.responses import StreamingResponse
from pydantic import BaseModel, Field

from peercore.pool.errors import ClientError
from peercore.pool.response import PooledResponse
from peercore.services.connection_pool import CircuitBreakerOpenError, PooledConnectionManager
from peercore.services.persistent_offline_queue import HttpDeliveryWorker, PersistentOfflineQueue
from peercore.services.rate_limiter import RateLimitConfig, TokenBucketRateLimiter

MODEL_ERRORS = (ClientError, asyncio.TimeoutError, CircuitBreakerOpenError)


def daily_limiter(name: str, limit: int) -> TokenBucketRateLimiter:
    # With enforce_window, requests_per_minute is also the limit for the whole window.
    config = RateLimitConfig(requests_per_minute=limit, burst_size=limit, window_seconds=24 * 3600)
    # Without "deny", each worker would grant a new quota while a Redis store is unavailable.
    return TokenBucketRateLimiter(config, enforce_window=True, name=name, on_store_error="deny", store_timeout=2)


logger = logging.getLogger(__name__)
request_quota = daily_limiter("requests", int(os.environ.get("REQUESTS_PER_USER", "100")))
token_budget = daily_limiter("tokens", int(os.environ.get("TOKEN_BUDGET", "1000000")))
outbox = PersistentOfflineQueue("data/webhooks.db")

pool = PooledConnectionManager()
pool.register_peer("billing", os.environ["WEBHOOK_URL"], recovery_timeout=5)
pool.register_peer(
    "model",
    os.environ["MODEL_URL"],
    headers={"Authorization": f"Bearer {os.environ['MODEL_API_KEY']}"},
    read_timeout=float(os.environ.get("MODEL_READ_TIMEOUT", "20")),
    max_connections=100,  # each running stream holds one
    recovery_timeout=5,
)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    worker = HttpDeliveryWorker(outbox, pool, path="/usage", order="none", cleanup_interval=3600)
    async with request_quota, token_budget, pool, outbox, worker:
        yield


app = FastAPI(lifespan=lifespan)


class Question(BaseModel):
    prompt: str = Field(max_length=10_000)
    max_tokens: int = Field(default=256, ge=1, le=4096)


@app.post("/chat")
async def chat(question: Question, user: Annotated[str, Header(alias="X-User")]) -> StreamingResponse:
    # Reserve the most that the answer can cost. A token is at least one byte long.
    reserved = len(question.prompt.encode()) + question.max_tokens
    await reserve(user, reserved)

    request_id = str(uuid.uuid4())
    try:
        response = await pool.post(
            "model",
            "/v1/completions",
            json=question.model_dump(),
            headers={"Idempotency-Key": request_id},  # allows the pool to retry a POST
            read_response=False,
            raise_for_status=True,
        )
    except MODEL_ERRORS as error:
        logger.warning("The model is unavailable: %s", error)
        await request_quota.refund(user, 1)
        await token_budget.refund("all users", reserved)
        raise HTTPException(503, "The model is unavailable") from None

    events = relay(response, request_id, user, reserved)
    return StreamingResponse(events, media_type="text/event-stream", headers={"X-Request-Id": request_id})


async def reserve(user: str, tokens: int) -> None:
    """Charge both the user's quota and the token budget, or charge neither and respond with 429."""
    allowed, info = await request_quota.check_rate_limit(user)
    if not allowed:
        raise too_many_requests("No requests are available in your daily quota", info["retry_after"])
    allowed, info = await token_budget.check_rate_limit("all users", cost=tokens)
    if not allowed:
        await request_quota.refund(user, 1)
        raise too_many_requests("Too few tokens are available in the daily budget", info["retry_after"])


def too_many_requests(reason: str, retry_after: float) -> HTTPException:
    return HTTPException(429, reason, headers={"Retry-After": str(math.ceil(retry_after))})


async def relay(response: PooledResponse, request_id: str, user: str, reserved: int) -> AsyncIterator[bytes]:
    """Yield the model's events. An interrupted answer reports no usage, so its whole reservation stays charged."""
    try:
        async with response:  # frees the connection when the user leaves
            async for line in response.content:
                event = json.loads(line.removeprefix(b"data:")) if line.startswith(b"data: {") else {}
                if usage := event.get("usage"):
                    await record_usage(request_id, user, usage["total_tokens"], reserved)
                yield line
    except MODEL_ERRORS as error:
        logger.warning("The model's answer was interrupted: %s", error)
        yield b"\nevent: error\ndata: The answer was interrupted\n\n"


async def record_usage(request_id: str, user: str, used: int, reserved: int) -> None:
    # Delivery is at least once, so the receiver uses the id to drop duplicates.
    payload = {"id": request_id, "user": user, "tokens": used}
    await outbox.enqueue("backend", "billing", "usage", payload)
    if used < reserved:
        await token_budget.refund("all users", reserved - used)
