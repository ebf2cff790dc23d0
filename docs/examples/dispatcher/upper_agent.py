"""An agent that converts text to upper case. It is in the registry for as long as it runs."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from fastapi import FastAPI

from cluster import joined_registry
from peercore.services.distributed_registry import DistributedRegistry

NAME = os.environ["NAME"]


async def send_heartbeats(registry: DistributedRegistry) -> None:
    while True:
        await asyncio.sleep(30)
        registry.update_heartbeat(NAME)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with joined_registry() as registry:
        await registry.register_local(NAME, NAME, os.environ["URL"], ["upper"])
        heartbeats = asyncio.create_task(send_heartbeats(registry))
        yield
        heartbeats.cancel()
        registry.unregister_local(NAME)


app = FastAPI(lifespan=lifespan)


@app.post("/run")
async def run(job: dict[str, Any]) -> dict[str, str]:
    print(f"{NAME} runs {job['text']!r}", flush=True)
    await asyncio.sleep(0.2)  # stands for real work
    return {"agent": NAME, "text": job["text"].upper()}
