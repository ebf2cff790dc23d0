"""A service as it runs in production: an application under uvicorn with a queue, a worker and a node, watched.

Run as a program it is that service: `service_process.py FOLDER SOCKET`, a listening descriptor. What is posted to
`/orders` is stored for the recipient "shop" and sent to it one by one, a line in `FOLDER/shop` when it begins and one
when it is done, half a second later.
"""

from __future__ import annotations

import asyncio
import signal
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import uvicorn
from node_pairs import identity
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route

from peercore import Node, metrics
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue


def application(folder: Path) -> Any:
    queue = PersistentOfflineQueue(str(folder / "queue.db"))
    node = Node(identity(7), f"unix://{folder}/node.sock")

    async def send(message: Any) -> bool:
        note(f"begun {message.payload}")
        await asyncio.sleep(0.5)
        note(f"sent {message.payload}")
        return True

    def note(line: str) -> None:
        with (folder / "shop").open("a") as shop:
            shop.write(f"{line}\n")

    worker = DeliveryWorker(queue, send)

    @asynccontextmanager
    async def lifespan(_: Any) -> AsyncIterator[None]:
        async with queue, node, worker:
            yield

    async def order(request: Any) -> JSONResponse:
        return JSONResponse(await queue.enqueue("web", "shop", "order", await request.json()))

    monitor = metrics.register(orders=queue, shop=worker, node=node)
    node.on("status", monitor.answer_to(identity(8).peer_id))
    return monitor.asgi_app(Starlette(routes=[Route("/orders", order, methods=["POST"])], lifespan=lifespan))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))  # uvicorn sends it on to here once it has drained
    with socket.socket(fileno=int(sys.argv[2])) as listener:
        uvicorn.Server(uvicorn.Config(application(Path(sys.argv[1])), log_level="warning")).run([listener])
