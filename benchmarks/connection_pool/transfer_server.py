"""The HTTP server for the large transfers. It prints its port, and serves until it is terminated.

``GET /N`` returns N zero bytes. A POST is read to its end, and the response is its length. nginx cannot stand in here,
because it either responds before it has read an upload, or writes the upload to disk.
"""

from __future__ import annotations

from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

_BLOCK = memoryview(bytes(1 << 20))


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        size = int(self.path[1:])
        self._send_head(size)
        for sent in range(0, size, len(_BLOCK)):
            self.wfile.write(_BLOCK[: size - sent])

    def do_POST(self) -> None:
        size = int(self.headers["Content-Length"])
        received = 0
        while part := self.rfile.read(min(size - received, len(_BLOCK))):
            received += len(part)
        body = str(received).encode()
        self._send_head(len(body))
        self.wfile.write(body)

    def _send_head(self, size: int) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(size))
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        pass


if __name__ == "__main__":
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        print(server.server_port, flush=True)
        server.serve_forever()
