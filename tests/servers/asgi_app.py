"""The FastAPI application of the tests, under uvicorn: ``python asgi_app.py FD``, a socket that listens already.

Ends with its standard input.
"""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import json
import socket
import sys
import threading
from collections.abc import AsyncIterator
from typing import Any

import uvicorn
from fastapi import FastAPI, Request, Response, WebSocket, WebSocketDisconnect
from fastapi.responses import JSONResponse, PlainTextResponse, RedirectResponse, StreamingResponse

app = FastAPI()
EVERY_METHOD = ["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"]


@app.get("/json")
async def plain_json() -> Any:
    """A little of everything that JSON has."""
    return {"text": "grüße", "number": 17, "float": 0.25, "yes": True, "nothing": None, "list": [1, [2, {}]]}


@app.api_route("/echo", methods=EVERY_METHOD)
async def echo(request: Request, response: Response, cookie: str = "") -> Any:
    """What arrived. body: as text, bytes above 127 as in Latin-1. cookie: to set."""
    if cookie:
        response.headers["Set-Cookie"] = cookie
    body = await request.body()
    return {
        "method": request.method,
        "path": request.url.path,
        "query": request.scope["query_string"].decode("latin-1"),
        "headers": {name.decode("latin-1"): value.decode("latin-1") for name, value in request.headers.raw},
        "body": body.decode("latin-1"),
    }


@app.api_route("/form", methods=["POST"])
async def form(request: Request) -> Any:
    """The size of what was posted and how it was encoded."""
    body = await request.body()
    return {"size": len(body), "type": request.headers.get("content-type", "")}


@app.api_route("/status/{status}", methods=EVERY_METHOD)
async def by_status(status: int, response: Response) -> Any:
    """An answer of this status."""
    if status in (204, 304):
        return Response(status_code=status)
    return JSONResponse({"status": status}, status_code=status)


@app.get("/token/{token}")
async def by_token(token: str) -> Any:
    """The token, so that an answer shows whose it is."""
    return {"token": token}


@app.get("/slow/{seconds}")
async def slow(seconds: float) -> Any:
    """An answer that takes its time."""
    await asyncio.sleep(seconds)
    return {"slept": seconds}


@app.api_route("/redirect/{status}", methods=EVERY_METHOD)
async def redirect(status: int, to: str = "/echo", cookie: str = "") -> Any:
    """A redirect with this status. cookie: to set."""
    return RedirectResponse(to, status_code=status, headers={"Set-Cookie": cookie} if cookie else None)


@app.post("/broken")
async def broken() -> Any:
    """A bug in a route: uvicorn answers 500, and closes the connection a little later."""
    raise RuntimeError("a bug in this route")


@app.get("/redirect-loop")
async def redirect_loop() -> Any:
    """A redirect to itself."""
    return RedirectResponse("/redirect-loop", status_code=302)


@app.get("/chunked/{count}")
async def chunked(count: int) -> Any:
    """JSON without a length, in `count` chunks and a few more."""

    async def parts() -> AsyncIterator[bytes]:
        yield b"["
        for number in range(count):
            yield b"%d," % number
        yield b"-1]"

    return StreamingResponse(parts(), media_type="application/json")


@app.get("/gzip")
async def gzipped() -> Any:
    """JSON, compressed."""
    body = json.dumps({"text": "peer " * 1000}).encode()
    headers = {"Content-Encoding": "gzip"}
    return Response(gzip.compress(body), media_type="application/json", headers=headers)


@app.get("/bytes/{count}")
async def some_bytes(count: int) -> Any:
    """So many bytes of the numbers 0 to 255."""
    return Response(bytes(at % 256 for at in range(count)), media_type="application/octet-stream")


@app.get("/text")
async def text(charset: str = "utf-8") -> Any:
    """Text in a character set."""
    return Response("grüße €".encode(charset), media_type=f"text/plain; charset={charset}")


@app.get("/empty-json")
async def empty_json() -> Any:
    """No body, which calls itself JSON."""
    return Response(b"", media_type="application/json")


@app.get("/bad-json")
async def bad_json() -> Any:
    """A body that is no JSON and says that it is."""
    return Response(b'{"cut": ', media_type="application/json")


@app.get("/bad-text")
async def bad_text() -> Any:
    """A body that is not in the character set it claims."""
    return Response(b"\xff\xfe\xfa", media_type="text/plain; charset=utf-8")


_failures: dict[str, int] = {}


@app.api_route("/flaky/{name}/{failures}", methods=EVERY_METHOD)
async def flaky(name: str, failures: int, request: Request) -> Any:
    """503 for the first `failures` requests of this name, then how many there were."""
    _failures[name] = _failures.get(name, 0) + 1
    if _failures[name] <= failures:
        headers = {"Retry-After": request.query_params["retry_after"]} if "retry_after" in request.query_params else {}
        return PlainTextResponse("busy", status_code=503, headers=headers)
    return {"requests": _failures[name]}


@app.websocket("/ws")
async def echo_socket(websocket: WebSocket) -> None:
    """Every message, back."""
    await websocket.accept()
    with contextlib.suppress(WebSocketDisconnect):
        while True:
            message = await websocket.receive()
            if message["type"] == "websocket.disconnect":
                return
            if message.get("text") is not None:
                await websocket.send_text(message["text"])
            else:
                await websocket.send_bytes(message["bytes"])


@app.websocket("/ws/close/{code}")
async def closing_socket(websocket: WebSocket, code: int) -> None:
    """Accepted, and closed with this code."""
    await websocket.accept()
    await websocket.close(code)


@app.websocket("/ws/refuse")
async def refusing_socket(websocket: WebSocket) -> None:
    """Refused: 403."""
    await websocket.close(1008)


def main(fd: int) -> None:
    """Serve until standard input ends."""
    config = uvicorn.Config(app, log_level="warning", access_log=False, ws="websockets-sansio", timeout_keep_alive=60)
    server = uvicorn.Server(config)

    def end() -> None:
        sys.stdin.read()
        server.should_exit = server.force_exit = True

    threading.Thread(target=end, daemon=True).start()
    server.run([socket.socket(fileno=fd)])


if __name__ == "__main__":
    main(int(sys.argv[1]))
