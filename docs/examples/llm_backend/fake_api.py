"""Stands in for a model API or a billing service, and prints what it does. `PUT /fault/NAME` makes it misbehave."""

import asyncio
import json
from collections.abc import AsyncIterator
from typing import Annotated, Any, Literal

from fastapi import Depends, FastAPI, Header, HTTPException
from fastapi.responses import StreamingResponse

app = FastAPI()
app.state.fault = "none"


def report(event: str, **details: Any) -> None:
    print(json.dumps({"event": event, **details}), flush=True)


@app.put("/fault/{name}", status_code=204)
async def set_fault(name: Literal["none", "503", "429", "stall"]) -> None:
    app.state.fault = name


async def reject_during_fault() -> None:
    if app.state.fault == "503":
        report("503")
        raise HTTPException(503)
    if app.state.fault == "429":
        report("429")
        raise HTTPException(429, headers={"Retry-After": "1"})


@app.post("/v1/completions", dependencies=[Depends(reject_during_fault)])
async def complete(question: dict[str, Any], authorization: Annotated[str, Header()]) -> StreamingResponse:
    if authorization != "Bearer example-key":
        raise HTTPException(401)
    return StreamingResponse(echo(question["prompt"], question["max_tokens"]), media_type="text/event-stream")


async def echo(prompt: str, max_tokens: int) -> AsyncIterator[str]:
    """Answer with the words of the prompt. Each word counts as one token."""
    words = prompt.split()
    tokens = len(words)
    try:
        for word in words[:max_tokens]:
            tokens += 1
            yield f"data: {json.dumps({'text': word})}\n\n"
            await asyncio.sleep(3600 if app.state.fault == "stall" else 0.05)
        yield f"data: {json.dumps({'usage': {'total_tokens': tokens}})}\n\n"
        yield "data: [DONE]\n\n"
    finally:
        report("stream closed", tokens=tokens)


@app.post("/usage", dependencies=[Depends(reject_during_fault)])
async def receive_webhook(usage: dict[str, Any]) -> None:
    report("webhook", **usage)
