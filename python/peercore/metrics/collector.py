"""The process behind ``run --metrics``: for each request it asks all workers, and serves the sums.

It is a process of its own because the program may fork, block or replace itself. It ends with the program.
"""

from __future__ import annotations

import asyncio
import hmac
import os
import socket
import sys
import threading
from collections.abc import Iterator, MutableMapping
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing.connection import Connection
from typing import Any

from peercore import cbor
from peercore.base.monitored import COLLECTOR
from peercore.metrics.families import families
from peercore.metrics.monitor import Monitor
from peercore.metrics.prometheus import Metric as Family
from peercore.metrics.totals import Totals

_WORKER_TIMEOUT_S = 3.0
_CLIENT_TIMEOUT_S = 10.0


class _Workers(Monitor):
    """A monitor of the components of other processes."""

    def __init__(self, secret: str) -> None:
        super().__init__()
        self._registry = self
        self._secret = secret.encode()
        self._totals = Totals()
        self._changed = threading.Condition()
        self._asked = 0
        self._answered: dict[int, int] = {}  # by process id

    def accept(self, listener: socket.socket) -> None:
        """Serve each worker that connects in a thread."""
        while True:
            connection = Connection(listener.accept()[0].detach())
            threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: Connection) -> None:
        with suppress(EOFError, OSError), connection:
            hello = connection.recv_bytes(100) if connection.poll(_CLIENT_TIMEOUT_S) else b""
            secret, _, worker = hello.partition(b" ")
            if hmac.compare_digest(secret, self._secret):  # any local user can reach an abstract socket
                self._ask(connection, int(worker))

    def _ask(self, connection: Connection, worker: int) -> None:
        asked = self._asked - 1
        try:
            reports = {}
            while not connection.poll():  # unasked, it becomes readable only at its end
                with self._changed:
                    self._totals.update(worker, reports)
                    self._answered[worker] = asked
                    self._changed.notify_all()
                    self._changed.wait_for(lambda: self._asked > self._answered[worker], _CLIENT_TIMEOUT_S)
                    asked = self._asked
                connection.send_bytes(b"?")
                reports = cbor.decode(connection.recv_bytes())
        finally:
            with self._changed:
                self._totals.update(worker, {})
                self._answered.pop(worker, None)
                self._changed.notify_all()

    def _ask_all(self) -> list[int]:
        """Return the workers that did not respond in time. Needs the lock."""
        asked = self._asked = self._asked + 1
        self._changed.notify_all()

        def silent() -> list[int]:
            return [worker for worker, answered in self._answered.items() if answered < asked]

        self._changed.wait_for(lambda: not silent(), _WORKER_TIMEOUT_S)
        return silent()

    def health(self) -> dict[str, Any]:
        """See Monitor."""
        with self._changed:
            return self._totals.health(self._ask_all())

    def collect(self) -> Iterator[Family]:
        """See Monitor."""
        with self._changed:
            self._ask_all()
            found = self._totals.components()
        down = {(each["component"], each["name"]) for each in found if not each["up"]}
        return families([(each["component"], each["name"], each["figures"]) for each in found], down)


class _Handler(BaseHTTPRequestHandler):
    """Hands a request to the monitor's ASGI application."""

    timeout = _CLIENT_TIMEOUT_S
    application: Any

    def do_GET(self) -> None:
        async def send(message: MutableMapping[str, Any]) -> None:
            if "status" in message:
                self.send_response(message["status"])
                for name, value in message["headers"]:
                    self.send_header(name.decode(), value.decode())
                self.end_headers()
            self.wfile.write(message.get("body", b""))

        headers = [(name.lower().encode(), value.encode()) for name, value in self.headers.items()]
        scope = {"type": "http", "method": self.command, "path": self.path.partition("?")[0], "headers": headers}
        with suppress(ConnectionError):
            asyncio.run(self.application(scope, None, send))

    do_HEAD = do_GET

    def log_message(self, format: str, *arguments: Any) -> None:
        """The program's output stays its own."""


def _main(http_fd: int, workers_fd: int) -> None:
    workers = _Workers(os.environ.pop(COLLECTOR).split()[1])
    _Handler.application = workers.asgi_app()
    server = ThreadingHTTPServer(("", 0), _Handler, bind_and_activate=False)
    server.socket.close()
    server.socket = socket.socket(fileno=http_fd)
    threading.Thread(target=workers.accept, args=(socket.socket(fileno=workers_fd),), daemon=True).start()
    threading.Thread(target=server.serve_forever, daemon=True).start()
    sys.stdin.read()  # ends when the program has ended
    os._exit(0)


if __name__ == "__main__":
    _main(*map(int, sys.argv[1:]))
