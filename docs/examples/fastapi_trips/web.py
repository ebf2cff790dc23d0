"""Streams a planner's days to the client, as lines of JSON."""

import asyncio
import logging
import os
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from fastapi.responses import StreamingResponse

from models import Day, Trip
from peercore import Mesh
from peercore.errors import RpcError
from peercore.services.rate_limiter import EndpointRateLimiter, RateLimitMiddleware

logger = logging.getLogger(__name__)
mesh = Mesh(None, join=os.environ["PEERCORE_TICKET"], listen=None)


@asynccontextmanager
async def lifespan(app):
    while not mesh.running:
        try:
            await mesh.start()
        except ConnectionError as error:
            logger.warning("Waiting for the hub: %s", error)
            await asyncio.sleep(1)
    try:
        yield
    finally:
        await mesh.stop()


app = FastAPI(lifespan=lifespan)
app.add_middleware(RateLimitMiddleware, rate_limiter=EndpointRateLimiter(default_rpm=60, default_burst=10))


@app.post("/trips")
async def plan_trip(trip: Trip):
    days = mesh.stream("planner", "plan", trip, timeout=60)
    try:
        first = await anext(days)
    except RpcError as error:
        logger.warning("Cannot plan a trip to %r: %s", trip.city, error)
        raise HTTPException(503, "try again later") from None

    async def lines():
        yield Day.model_validate(first).model_dump_json() + "\n"
        async for day in days:
            yield Day.model_validate(day).model_dump_json() + "\n"

    return StreamingResponse(lines(), media_type="application/jsonl")
