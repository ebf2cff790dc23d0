"""The v1.2 service of the act `links`: ``python -m peercore.demo.old_agent FD URL COUNT``, a process of its own.

A service as v1.2 stacks have them: FastAPI that takes messages at `/message` as v1.2's API server does, without its
limit of one a second, and posts its own with a plain HTTP client. It knows nothing of links. It sends COUNT requests
to URL and prints the number of correct responses; when its standard input ends, it prints the reports it received.
"""

from __future__ import annotations

import asyncio
import json
import secrets
import socket
import sys
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlsplit

from peercore.bench.serving import serve
from peercore.demo.process import reporting

REPORT = "report"
CHECK = "check"
RESPONSES = "responses"
REPORTS = "reports"
_TIMEOUT_S = 30.0
_MAX_AGE_S = 60.0


@dataclass
class Message:
    """What v1.2's API server requires; FastAPI refuses anything else with 422."""

    version: str
    msg_type: str
    sender_id: str
    recipient_id: str
    payload: dict[str, Any]
    timestamp: datetime
    nonce: str


def application(reports: list[int]) -> Any:
    """Return the FastAPI application; it appends the number of each report to `reports`."""
    from fastapi import FastAPI, HTTPException

    app = FastAPI(title="archive")
    nonces: set[str] = set()

    @app.post("/message")
    async def message(data: Message) -> dict[str, str]:
        if data.nonce in nonces or (datetime.now(UTC) - data.timestamp).total_seconds() > _MAX_AGE_S:
            raise HTTPException(400, "Replay protection failed")
        nonces.add(data.nonce)
        if data.version != "0.3" or data.msg_type == "capability_query":
            raise HTTPException(500, "Message handling failed: unsupported version or type")
        if data.msg_type == REPORT:
            reports.append(data.payload["n"])
        return {"status": "received"}

    return app


def send_requests(url: str, count: int, correct: list[bool]) -> None:
    """Post `count` messages of v1.2's shape in sequence; append to `correct` whether each response was right."""
    parts = urlsplit(url)
    connection = HTTPConnection(str(parts.hostname), parts.port, timeout=_TIMEOUT_S)
    for number in range(count):
        now = datetime.now(UTC)
        nonce = secrets.token_hex(16)
        message = asdict(Message("0.3", CHECK, "archive", "checker", {"n": number}, now, nonce))
        body = json.dumps(message, default=datetime.isoformat)
        connection.request("POST", "/message", body, {"Content-Type": "application/json"})
        correct.append(json.loads(connection.getresponse().read()).get("reply", {}).get("n") == number)
    connection.close()


async def run(listener: socket.socket, url: str, count: int) -> None:
    """Serve, send the requests, and print the results."""
    reports: list[int] = []
    correct: list[bool] = []
    serving = asyncio.create_task(serve(application(reports), listener))
    async with reporting(lambda: {"sent": len(correct), "received": len(reports)}):
        await asyncio.to_thread(send_requests, url, count, correct)
        print(json.dumps({RESPONSES: sum(correct)}), flush=True)
        await serving
    print(json.dumps({REPORTS: reports}))


if __name__ == "__main__":
    asyncio.run(run(socket.socket(fileno=int(sys.argv[1])), sys.argv[2], int(sys.argv[3])))
