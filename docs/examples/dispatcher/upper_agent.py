"""An agent that converts text to upper case. It replies to a job at once, and to a chat word by word."""

import asyncio
import json
import os
from collections.abc import AsyncIterator
from typing import Any

from fastapi import FastAPI
from fastapi.responses import StreamingResponse

NAME = os.environ["NAME"]

app = FastAPI()


@app.post("/v1/chat/completions")
async def chat(body: dict[str, Any]) -> StreamingResponse:
    return StreamingResponse(tokens(body["messages"][-1]["content"]), media_type="text/event-stream")


@app.post("/run")
async def run(job: dict[str, Any]) -> Any:
    print(f"{NAME} runs {job['text']!r}", flush=True)
    await asyncio.sleep(0.2)  # stands for real work
    return {"agent": NAME, "text": job["text"].upper()}


async def tokens(text: str) -> AsyncIterator[str]:
    """Yield OpenAI's server-sent events. FastAPI cancels this generator when the gateway closes the connection."""
    for word in text.upper().split():
        await asyncio.sleep(0.05)
        chunk = {"model": NAME, "choices": [{"index": 0, "delta": {"content": f"{word} "}}]}
        yield f"data: {json.dumps(chunk)}\n\n"
    yield "data: [DONE]\n\n"
