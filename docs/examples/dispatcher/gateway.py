"""Passes each tenant's jobs to the least busy agent, and queues them while no agent is up."""

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, Any, Literal

from fastapi import FastAPI, Header, HTTPException
from pydantic import BaseModel

from cluster import joined_registry
from peercore.errors import NoAgentAvailable, QueueFull, RateLimitExceeded
from peercore.pool.errors import ClientError
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.message_router import HttpPeerService, MessageRouter
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue, QueuedMessage
from peercore.services.rate_limiter import RateLimitConfig, TokenBucketRateLimiter

logger = logging.getLogger(__name__)
limiter = TokenBucketRateLimiter(RateLimitConfig(requests_per_minute=600, burst_size=50))
queue = PersistentOfflineQueue("data/jobs.db")
pool = PooledConnectionManager()
router = MessageRouter(HttpPeerService(pool, path="/run"))


async def handle(tenant: str, job: dict[str, Any]) -> Any:
    await limiter.acquire(tenant)
    try:
        return await router.call(job, capability=job["kind"])
    except NoAgentAvailable:  # no agent has seen the job
        return {"queued": await queue.enqueue(tenant, job["kind"], "job", job, max_retries=1)}


async def send(message: QueuedMessage) -> bool:
    await router.call(message.payload, capability=message.recipient_id)
    return True


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    # One kind of job gets up to 16 of the 256 slots, so a slow kind blocks no other.
    # A shutdown waits for the running jobs, because a cancelled one would run again.
    worker = DeliveryWorker(queue, send, order="none", concurrency=256, drain_timeout=None, cleanup_interval=3600)
    async with joined_registry() as registry:
        router.registry = registry
        async with limiter, pool, queue, worker:
            yield


app = FastAPI(lifespan=lifespan)


class Job(BaseModel):
    kind: Literal["upper"]  # a job of a kind that no agent has would wait in the queue until it expires
    text: str


@app.post("/jobs")
async def submit(job: Job, tenant: Annotated[str, Header(alias="X-Tenant")]) -> Any:
    try:
        return await handle(tenant, job.model_dump())
    except (RateLimitExceeded, QueueFull) as error:
        raise HTTPException(429, "too many jobs are waiting") from error
    except (TimeoutError, ClientError) as error:
        logger.warning("A job of %r failed: %r", tenant, error)
        raise HTTPException(502, "the agent failed, and may have run the job") from error


@app.get("/jobs/{message_id}")
async def queued_job(message_id: str) -> dict[str, str]:
    if not (records := await queue.records(message_ids=[message_id])):
        raise HTTPException(404)
    return {"status": records[0]["status"]}
