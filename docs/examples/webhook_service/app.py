"""A shop that sends signed webhooks about orders to its customers' endpoints."""

import asyncio
import hmac
import json
import os
import secrets
import time
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Annotated, Any

from fastapi import Body, FastAPI, HTTPException
from pydantic import HttpUrl
from sqlalchemy import text, update
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine

from models import DATABASE_URL, Customer, Order
from peercore.errors import DoNotRetry, RetryLater
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.persistent_offline_queue import HttpDeliveryWorker, PersistentOfflineQueue, QueuedMessage

PROXY = os.environ["EGRESS_PROXY"]  # it must refuse internal addresses, because customers choose the URLs
REMINDER_DELAY = float(os.environ.get("REMINDER_DELAY", "3600"))
# The default of 5 attempts lasts for 15 s, and 300 last for about a day.
ENQUEUE = text("""SELECT webhooks.peercore_enqueue('shop', :customer, :type, CAST(:payload AS json),
    max_retries => 300, message_id => :id, delay => :delay)""")
CACHE_S = 1  # a change of a customer reaches the other processes within this time
GONE = "the customer's endpoint has responded with 410 Gone"
Endpoint = Annotated[HttpUrl, Body(embed=True)]

engine = create_async_engine(DATABASE_URL, pool_pre_ping=True)
sessions = async_sessionmaker(engine, expire_on_commit=False)
queue_url = DATABASE_URL.set(drivername="postgresql").update_query_dict({"search_path": "webhooks"})
queue = PersistentOfflineQueue(queue_url.render_as_string(hide_password=False))
pool = PooledConnectionManager()
attempt_url: ContextVar[str] = ContextVar("attempt_url")
recent_customers: dict[int, Customer] = {}


def prepare(message: QueuedMessage, body: bytes) -> dict[str, str] | Awaitable[dict[str, str]]:
    """Return a webhook's headers. This function is not async, so only a cache miss needs a task and a query."""
    if (customer := recent_customers.get(int(message.recipient_id))) is not None:
        return sign(customer, message, body)
    return look_up_and_sign(message, body)


async def look_up_and_sign(message: QueuedMessage, body: bytes) -> dict[str, str]:
    try:
        async with sessions() as session:
            customer = await session.get(Customer, int(message.recipient_id))
    except SQLAlchemyError as error:
        raise RetryLater(5) from error  # our own outage must not use up an attempt
    if customer is None:
        raise DoNotRetry("the customer was deleted")
    if customer.is_gone:
        raise DoNotRetry(GONE)
    recent_customers[customer.id] = customer
    asyncio.get_running_loop().call_later(CACHE_S, recent_customers.pop, customer.id, None)
    return sign(customer, message, body)


def sign(customer: Customer, message: QueuedMessage, body: bytes) -> dict[str, str]:
    """Direct the attempt to the customer's endpoint, and sign the body as Standard Webhooks specifies."""
    attempt_url.set(customer.url)
    now = str(int(time.time()))
    signature = b64encode(hmac.digest(customer.key, f"{message.message_id}.{now}.".encode() + body, "sha256")).decode()
    # Registering is the last step. The circuit breaker is off, or a payload that always fails would keep it open.
    pool.register_peer(message.recipient_id, customer.url, proxy=PROXY, total_timeout=15, failure_threshold=10**9)
    return {"webhook-id": message.message_id, "webhook-timestamp": now, "webhook-signature": f"v1,{signature}"}


async def stop_if_gone(message: QueuedMessage, response: Any) -> None:
    """Disable an endpoint that responds with 410, as Standard Webhooks specifies."""
    if response.status != 410:
        return
    # The customer may have changed its URL during the request. The message is then retried at the new one.
    unchanged = update(Customer).filter_by(id=int(message.recipient_id), url=attempt_url.get())
    async with sessions.begin() as session:
        disabled = await session.scalar(unchanged.values(is_gone=True).returning(Customer.id))
    recent_customers.pop(int(message.recipient_id), None)
    if disabled is not None:
        raise DoNotRetry(GONE)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    worker = HttpDeliveryWorker(
        queue,
        pool,
        headers=prepare,
        on_response=stop_if_gone,
        order="none",  # so that a payload that always fails does not block its customer's other webhooks
        pause_after_429=True,
        cleanup_interval=3600,
    )
    async with pool, queue, worker:
        yield
    await engine.dispose()


app = FastAPI(lifespan=lifespan)


async def get_or_404[Row](session: AsyncSession, table: type[Row], row_id: int) -> Row:
    if (row := await session.get(table, row_id)) is None:
        raise HTTPException(404)
    return row


async def enqueue(session: AsyncSession, order: Order, event: str, delay: float | None = None) -> None:
    """Store a webhook in the session's transaction, so that it is sent only if that commits."""
    payload = json.dumps({"type": f"order.{event}", "data": {"order": order.id}})
    values = {"customer": str(order.customer_id), "type": event, "payload": payload, "delay": delay}
    await session.execute(ENQUEUE, {"id": f"order-{order.id}-{event}", **values})


@app.post("/customers")
async def add_customer(url: Endpoint) -> dict[str, Any]:
    async with sessions.begin() as session:
        session.add(customer := Customer(url=str(url), key=secrets.token_bytes(32)))
    return {"id": customer.id, "secret": f"whsec_{b64encode(customer.key).decode()}"}


@app.get("/customers/{customer_id}")
async def show_customer(customer_id: int) -> dict[str, str]:
    async with sessions() as session:
        customer = await get_or_404(session, Customer, customer_id)
    return {"status": "gone" if customer.is_gone else "active"}


@app.put("/customers/{customer_id}")
async def change_endpoint(customer_id: int, url: Endpoint) -> None:
    async with sessions.begin() as session:
        customer = await get_or_404(session, Customer, customer_id)
        customer.url = str(url)
        customer.is_gone = False
    recent_customers.pop(customer_id, None)
    await queue.mark_peer_online(str(customer_id))  # ends the backoff that the old URL has caused


@app.delete("/customers/{customer_id}")
async def delete_customer(customer_id: int) -> None:
    async with sessions.begin() as session:
        await session.delete(await get_or_404(session, Customer, customer_id))
    recent_customers.pop(customer_id, None)


@app.post("/customers/{customer_id}/orders")
async def add_order(customer_id: int) -> dict[str, int]:
    async with sessions.begin() as session:
        await get_or_404(session, Customer, customer_id)
        session.add(order := Order(customer_id=customer_id))
        await session.flush()  # assigns the id
        await enqueue(session, order, "created")
        await enqueue(session, order, "overdue", delay=REMINDER_DELAY)
    return {"id": order.id}


@app.post("/orders/{order_id}/payment")
async def pay(order_id: int) -> None:
    async with sessions.begin() as session:
        (await get_or_404(session, Order, order_id)).is_paid = True
    await queue.purge(message_ids=[f"order-{order_id}-overdue"])  # if this fails, the caller repeats the request


@app.get("/webhooks/{message_id}")
async def explain(message_id: str) -> dict[str, Any]:
    if not (records := await queue.records(message_ids=[message_id])):
        raise HTTPException(404)
    attempts = [attempt["error_message"] for attempt in await queue.attempts(message_id)]
    return {"status": records[0]["status"], "error": records[0]["error_message"], "failed_attempts": attempts}
