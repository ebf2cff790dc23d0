"""An OpenAI-compatible gateway that is fair to its tenants. It also takes jobs, and queues them if it must."""

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Coroutine, Mapping
from contextlib import asynccontextmanager, suppress
from json import JSONDecodeError
from typing import Annotated, Any, Literal

from fastapi import FastAPI, Header, HTTPException, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse, Response, StreamingResponse
from opentelemetry import propagate, trace
from pydantic import BaseModel, ValidationError

from cluster import MODEL, agent_routes, check_model, node, registry, slots_of
from fairness import BACKGROUND, fair_priority, is_rejection
from peercore import metrics
from peercore.errors import MessageIdConflict, NoAgentAvailable, QueueFull
from peercore.pool.errors import ClientError
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.message_router import HttpPeerService, MessageRouter
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue, QueuedMessage
from peercore.services.rate_limiter import RateLimitConfig, TokenBucketRateLimiter

logger = logging.getLogger(__name__)
limiter = TokenBucketRateLimiter(RateLimitConfig(requests_per_minute=600, burst_size=50))
queue = PersistentOfflineQueue("data/jobs.db", max_bytes_per_recipient=2**26)
# A queue without a worker is a durable store. This one keeps the newest gigabyte of results.
results = PersistentOfflineQueue("data/results.db", max_bytes=2**30, on_full="drop_oldest")
pool = PooledConnectionManager()
# llama.cpp refuses jobs with a 503 while it loads its model. It responds to some bad chats with a 500, so a few of
# those must not open an agent's circuit breaker.
agents = HttpPeerService(
    pool, path="/run", busy_statuses=[503], slots=slots_of, total_timeout=120, failure_threshold=50
)
router = MessageRouter(agents)
router.registry = registry


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    # A shutdown waits for the running jobs, because a cancelled one would run again.
    worker = DeliveryWorker(queue, run_queued, order="none", concurrency=256, drain_timeout=None, cleanup_interval=3600)
    async with node, registry, limiter, pool, queue, results, worker:
        yield


app = FastAPI(lifespan=lifespan)
app.include_router(agent_routes)
app.add_middleware(metrics.register(router=router, jobs=queue).asgi_app)  # GET /health and GET /metrics

type Tenant = Annotated[str, Header(alias="X-Tenant")]


async def check_limit(tenant: str) -> None:
    allowed, info = await limiter.check_rate_limit(tenant)
    if not allowed:
        raise HTTPException(429, "too many requests", {"Retry-After": str(math.ceil(info["retry_after"]))})


class Routing(BaseModel):  # all that the gateway reads of a request
    model: str
    prompt_cache_key: str | None = None  # OpenAI's field for keeping a conversation at one prompt cache


@app.post("/v1/chat/completions")
@app.post("/v1/embeddings")
async def forward(tenant: Tenant, request: Request) -> Response:
    await check_limit(tenant)
    routing = Routing.model_validate_json(body := await request.body())
    await check_model(model := MODEL + routing.model)
    key, path = routing.prompt_cache_key, request.scope["route"].path
    with fair_priority(tenant) as priority:
        call = router.call(body, capability=model, key=key, priority=priority, wait=5, path=path, read_response=False)
        return await while_connected(request, relay(call))


async def relay(call: Awaitable[Any]) -> Response:
    response = await call
    media_type = response.headers.get("Content-Type")
    if "Content-Length" in response.headers:
        async with response:
            return Response(await response.read(), media_type=media_type)
    headers = {"X-Accel-Buffering": "no"}  # or nginx would hold the tokens back
    return StreamingResponse(response.iter_chunks(), media_type=media_type, headers=headers)


@app.get("/v1/models")
async def models() -> dict[str, Any]:
    offered = {each for entry in registry.get_all_entries() for each in entry.capabilities if each.startswith(MODEL)}
    fields = {"object": "model", "created": 0, "owned_by": "gateway"}
    return {"object": "list", "data": [{"id": each.removeprefix(MODEL), **fields} for each in sorted(offered)]}


async def while_connected[T](request: Request, call: Coroutine[Any, Any, T]) -> T:
    """Await a call, but cancel it if the client leaves. FastAPI notices that only once a stream has begun."""
    calling = asyncio.create_task(call)
    leaving = asyncio.ensure_future(request.receive())  # the body has been read, so the next event is the disconnect
    try:
        done, _ = await asyncio.wait([calling, leaving], return_when=asyncio.FIRST_COMPLETED)
    finally:
        calling.cancel()
        leaving.cancel()
    if calling not in done:
        raise HTTPException(499, "the client has left")
    return calling.result()


class Job(BaseModel):
    kind: Literal["upper"]  # a job of a kind that no agent has would wait in the queue until it expires
    text: str


@app.post("/jobs")
async def submit(job: Job, tenant: Tenant) -> Any:
    await check_limit(tenant)
    try:
        with fair_priority(tenant) as priority:
            return await router.call(job.model_dump(), capability=job.kind, priority=priority)
    except NoAgentAvailable:  # no agent has seen the job
        payload = {"job": job.model_dump(), "trace": {}}
        propagate.inject(payload["trace"])
        # Each recipient gets up to 16 of the worker's slots, so a backlog blocks no other kind or tenant.
        return {"queued": await queue.enqueue(tenant, f"{job.kind}/{tenant}", job.kind, payload, max_retries=1)}


async def run_queued(message: QueuedMessage) -> bool:
    with trace.use_span(trace.get_current_span(propagate.extract(message.payload["trace"]))):
        reply = await router.call(message.payload["job"], capability=message.message_type, priority=BACKGROUND)
    with suppress(MessageIdConflict):  # after a crash, a job may run again; its first result stays
        await results.enqueue("gateway", message.sender_id, "result", {"result": reply}, message_id=message.message_id)
    return True


@app.get("/jobs/{job_id}")
async def queued_job(job_id: str, tenant: Tenant) -> dict[str, Any]:
    job = await queue.find(job_id)
    if job is None or job.sender_id != tenant:
        raise HTTPException(404)
    result = await results.find(job_id)
    return {"status": job.status.value, **(result.payload if result else {})}


def error_response(status: int, message: str, headers: Mapping[str, str] | None = None) -> Response:
    return JSONResponse({"error": {"message": message}}, status, headers)  # the form that OpenAI's clients show


@app.exception_handler(HTTPException)
async def refused(request: Request, error: HTTPException) -> Response:
    return error_response(error.status_code, error.detail, error.headers)


@app.exception_handler(RequestValidationError)
async def bad_argument(request: Request, error: RequestValidationError) -> Response:
    return error_response(422, "; ".join(f"{each['loc'][-1]}: {each['msg']}" for each in error.errors()))


@app.exception_handler(ValidationError)
async def bad_request(request: Request, error: Exception) -> Response:
    return error_response(400, "the body must be JSON with a model, and any prompt_cache_key a string")


@app.exception_handler(QueueFull)
async def too_many_jobs(request: Request, error: Exception) -> Response:
    return error_response(429, "too many jobs are waiting")


@app.exception_handler(NoAgentAvailable)
async def no_agent(request: Request, error: Exception) -> Response:
    return error_response(503, "no agent is available")


@app.exception_handler(ClientError)
@app.exception_handler(TimeoutError)
@app.exception_handler(JSONDecodeError)
async def agent_failed(request: Request, error: Exception) -> Response:
    if is_rejection(error):
        return Response(error.body, error.status, media_type=error.headers.get("Content-Type"))
    logger.warning("%s failed: %r %.300r", request.url.path, error, getattr(error, "body", b""))
    # Without this header, OpenAI's clients would send the chat twice more.
    return error_response(502, "the agent failed, and may have done the work", {"X-Should-Retry": "false"})
