"""The v1.2 service of the sixth act: ``python -m peercore.demo.old_agent FD URL COUNT``, a process of its own.

A service as v1.2 stacks have them: FastAPI that takes messages at `/message` as v1.2's API server does, without its
limit of one a second, and posts its own with a plain HTTP client. It knows nothing of links. It asks the agent at URL
to check COUNT things, says how many answers it got, and when its standard input ends, what it was reported.
"""

from __future__ import annotations

import asyncio
import json
import secrets
import socket
import sys
from dataclasses import asdict, dataclass
from datetime import datetime, timezone
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlsplit

from peercore.bench.serving import serve
from peercore.demo.process import telling

REPORT, CHECK = "report", "check"
ANSWERS, REPORTS = "answers", "reports"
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
    """Return the FastAPI application; it puts the numbers of what it is reported into `reports`."""
    from fastapi import FastAPI, HTTPException

    app = FastAPI(title="archive")
    nonces: set[str] = set()

    @app.post("/message")
    async def message(data: Message) -> dict[str, str]:
        if data.nonce in nonces or (datetime.now(timezone.utc) - data.timestamp).total_seconds() > _MAX_AGE_S:
            raise HTTPException(400, "Replay protection failed")
        nonces.add(data.nonce)
        if data.version != "0.3" or data.msg_type == "capability_query":
            raise HTTPException(500, "Message handling failed: unsupported version or type")
        if data.msg_type == REPORT:
            reports.append(data.payload["n"])
        return {"status": "received"}

    return app


def ask(url: str, count: int, answers: list[bool]) -> None:
    """Post `count` messages of v1.2's shape, one after the other; put into `answers` whether each got the right one."""
    parts = urlsplit(url)
    connection = HTTPConnection(str(parts.hostname), parts.port, timeout=_TIMEOUT_S)
    for number in range(count):
        now, nonce = datetime.now(timezone.utc), secrets.token_hex(16)
        message = asdict(Message("0.3", CHECK, "archive", "checker", {"n": number}, now, nonce))
        body = json.dumps(message, default=datetime.isoformat)
        connection.request("POST", "/message", body, {"Content-Type": "application/json"})
        answers.append(json.loads(connection.getresponse().read()).get("reply", {}).get("n") == number)
    connection.close()


async def live(listener: socket.socket, url: str, count: int) -> None:
    """Serve, ask, and tell."""
    reports: list[int] = []
    answers: list[bool] = []
    serving = asyncio.create_task(serve(application(reports), listener))
    async with telling(lambda: {"sent": len(answers), "received": len(reports)}):
        await asyncio.to_thread(ask, url, count, answers)
        print(json.dumps({ANSWERS: sum(answers)}), flush=True)
        await serving
    print(json.dumps({REPORTS: reports}))


if __name__ == "__main__":
    asyncio.run(live(socket.socket(fileno=int(sys.argv[1])), sys.argv[2], int(sys.argv[3])))
