"""`POST /message` as v1.2's two servers answer it: the API server's route, and the peer service's own server."""

import time
from datetime import UTC, datetime

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import PlainTextResponse
from pydantic import BaseModel

MAX_AGE_S = 60


class Message(BaseModel):
    version: str
    msg_type: str
    sender_id: str
    recipient_id: str
    payload: dict
    timestamp: str | None = None
    nonce: str
    signature: str | None = None


def add_api_route(app, service, addresses):
    """`addresses` is the Rate of client addresses."""
    nonces = {}

    def replay_fault(message):
        try:
            age = datetime.now(UTC) - datetime.fromisoformat(message.timestamp.replace("Z", "+00:00"))
        except (TypeError, ValueError) as error:
            return f"Invalid timestamp format: {error}"
        if age.total_seconds() > MAX_AGE_S:
            return "Timestamp too old"
        if nonces.get(message.nonce, 0) > time.monotonic():
            return "Replay detected"
        nonces[message.nonce] = time.monotonic() + MAX_AGE_S
        return None

    @app.post("/message")
    async def receive(message: Message, request: Request):
        if not addresses.admits(request.client.host) or message.signature or message.timestamp is None:
            return PlainTextResponse("Internal Server Error", 500)
        if fault := replay_fault(message):
            raise HTTPException(400, f"Replay protection failed: {fault}")
        result = await service.handle_message(message.model_dump(exclude={"recipient_id"}))
        if result["status"] != "success":
            raise HTTPException(500, f"Message handling failed: {result['reason']}")
        said = {"msg_type": message.msg_type, "from": message.sender_id, "timestamp": message.timestamp}
        checks = {"verified": False, "authenticated": False}
        return {"status": "received", **said, **checks, "handled": True, "handler_result": result}


def peer_server(service):
    app = FastAPI()

    @app.post("/message")
    async def receive(request: Request):
        try:
            message = await request.json()
        except ValueError:
            raise HTTPException(400, "Invalid JSON") from None
        if not isinstance(message, dict) or not message.keys() >= {"version", "sender_id"}:
            raise HTTPException(400, "Unknown message format")
        result = await service.handle_message(message)
        if result["status"] != "success":
            raise HTTPException(400, result["reason"])
        return {"status": "received", "entity_id": service.entity_id, "verification": "disabled"}

    return app
