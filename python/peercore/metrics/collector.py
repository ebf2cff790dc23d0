"""The process behind ``run --metrics``: for each request it asks all workers, and serves the sums.

It is a process of its own because the program may fork, block or replace itself. It ends with the program.

`peercore.cli.run_metrics` starts it with two listening sockets, one for HTTP and one for the workers. Each worker has a
thread here. A request increments `_asked`, which wakes those threads, and waits until all have fetched new reports.
"""

from __future__ import annotations

import asyncio
import hmac
import os
import select
import socket
import struct
import sys
import threading
import time
from collections.abc import Iterator, MutableMapping
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing.connection import Connection
from typing import Any

from peercore import cbor
from peercore.base.monitored import COLLECTOR
from peercore.base.open_files import log_accept_failure, raise_limit
from peercore.metrics.families import families
from peercore.metrics.monitor import Monitor
from peercore.metrics.prometheus import Metric as Family
from peercore.metrics.totals import Totals

_WORKER_TIMEOUT_S = 3.0
_CLIENT_TIMEOUT_S = 10.0
_REPORT_INTERVAL_S = 10.0
_ACCEPT_PAUSE_S = 0.1


class _Listener(socket.socket):
    """A listening socket that logs a failed accept and pauses. It stays readable, so its caller would spin."""

    def accept(self) -> tuple[socket.socket, Any]:
        try:
            return super().accept()
        except OSError as error:
            if not isinstance(error, BlockingIOError | ConnectionAbortedError):
                log_accept_failure("the collector of --metrics", error.errno)
                time.sleep(_ACCEPT_PAUSE_S)
            raise


class _Workers(Monitor):
    """A monitor of the components of other processes."""

    def __init__(self, listener: socket.socket, secret: str) -> None:
        super().__init__()
        listener.setblocking(False)
        self._listener = listener
        self._registry = self
        self._secret = secret.encode()
        self._totals = Totals()
        self._changed = threading.Condition()
        self._asked = 0
        self._answered: dict[int, int] = {}  # process id -> the value of `_asked` that its last report answers

    def serve_forever(self) -> None:
        """Accept workers."""
        while select.select([self._listener], [], []):
            with self._changed:
                self._accept()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                stream, _ = self._listener.accept()
                option = socket.SO_PEERCRED  # type: ignore[attr-defined, unused-ignore]  # Linux build only
                (worker,) = struct.unpack("i", stream.getsockopt(socket.SOL_SOCKET, option, 4))
                self._answered[worker] = -1
                threading.Thread(target=self._serve, args=(worker, Connection(stream.detach())), daemon=True).start()

    def _serve(self, worker: int, connection: Connection) -> None:
        try:
            with suppress(EOFError, OSError), connection:
                # Any local user can reach an abstract socket.
                if connection.poll(_CLIENT_TIMEOUT_S) and hmac.compare_digest(connection.recv_bytes(100), self._secret):
                    while True:
                        self._ask(worker, connection)
        finally:
            with self._changed:
                self._totals.update(worker, {})
                self._answered.pop(worker, None)
                self._changed.notify_all()

    def _ask(self, worker: int, connection: Connection) -> None:
        """Fetch a worker's reports, then wait until they are wanted again or are getting old."""
        asked = self._asked
        connection.send_bytes(b"?")
        reports = cbor.decode(connection.recv_bytes())
        with self._changed:
            self._totals.update(worker, reports)
            self._answered[worker] = asked
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._asked > asked, _REPORT_INTERVAL_S)

    def _ask_all(self) -> list[int]:
        """Request new reports, and return the ids of the workers that timed out. The caller holds `_changed`."""
        self._accept()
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
        """Suppress the access log, which would mix with the monitored program's output."""


def _main(http_fd: int, workers_fd: int) -> None:
    raise_limit()
    workers = _Workers(_Listener(fileno=workers_fd), os.environ.pop(COLLECTOR).split()[1])
    _Handler.application = workers.asgi_app()
    server = ThreadingHTTPServer(("", 0), _Handler, bind_and_activate=False)
    server.socket.close()
    server.socket = _Listener(fileno=http_fd)
    threading.Thread(target=workers.serve_forever, daemon=True).start()
    threading.Thread(target=server.serve_forever, daemon=True).start()
    sys.stdin.read()  # ends when the program has ended
    os._exit(0)


if __name__ == "__main__":
    _main(*map(int, sys.argv[1:]))
