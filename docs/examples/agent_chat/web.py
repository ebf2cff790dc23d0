"""Submits a job for each message, and streams its answer as server-sent events. Any web worker can serve any turn."""

import asyncio
import logging
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Annotated
from uuid import UUID

from agent import DATABASE_URL, Turn
from fastapi import Body, Depends, FastAPI, Header, HTTPException
from fastapi.responses import FileResponse
from fastapi.sse import EventSourceResponse, ServerSentEvent

from peercore import Mesh
from peercore.errors import EventsPruned, TaskCancelled, TaskFailed
from peercore.tasks import Job

logger = logging.getLogger(__name__)
mesh = Mesh(None, join=os.environ["PEERCORE_TICKET"], listen=None, tasks_url=DATABASE_URL)


@asynccontextmanager
async def lifespan(app):
    while not mesh.running:
        try:
            await mesh.start()
        except OSError as error:
            logger.warning("Waiting for the hub or the database: %s", error)
            await asyncio.sleep(1)
    try:
        yield
    finally:
        await mesh.stop()


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def page():
    return FileResponse(Path(__file__).with_name("index.html"))


@app.post("/turns/{turn}", status_code=202)
async def submit_turn(turn: UUID, conversation: Annotated[UUID, Body()], text: Annotated[str, Body(max_length=2000)]):
    # The id makes the request safe to retry. The key runs a conversation's turns one at a time, in order.
    await mesh.tasks.submit(Turn(str(conversation), text), id=f"turn-{turn}", key=f"chat-{conversation}", retries=8)


async def find_job(turn: UUID):
    try:
        return await mesh.tasks.get(f"turn-{turn}")
    except KeyError:
        raise HTTPException(404, "unknown turn") from None


@app.post("/turns/{turn}/stop", status_code=204)
async def stop_turn(job: Annotated[Job, Depends(find_job)]):
    await job.cancel()  # This does nothing if the turn has ended.


async def open_events(job: Annotated[Job, Depends(find_job)], last_event_id: Annotated[str | None, Header()] = None):
    try:
        return job.events(after=last_event_id)
    except ValueError:
        raise HTTPException(400, "malformed Last-Event-ID") from None


@app.get("/turns/{turn}", response_class=EventSourceResponse)
async def stream_turn(job: Annotated[Job, Depends(find_job)], events: Annotated[AsyncIterator, Depends(open_events)]):
    with suppress(EventsPruned, ConnectionError):  # The tokens were on a worker, but the result is in the database.
        async for event in events:
            yield ServerSentEvent(event="token", id=event.cursor, data={"index": event.index, "text": event.item})
    try:
        yield ServerSentEvent(event="answer", data=await job.result())
    except TaskCancelled:
        yield ServerSentEvent(event="answer", data="Stopped.")
    except TaskFailed:
        yield ServerSentEvent(event="answer", data="Sorry, I could not answer that.")
