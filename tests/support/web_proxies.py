"""An office's web proxy, and nginx in front of a node."""

import asyncio
import contextlib
import tempfile
from pathlib import Path

import pytest

from peercore.bench import nginx
from peercore.bench.certificates import Authority
from peercore.transports import web_proxy
from peercore.wire import happy_eyeballs

_LOCATION = """location /agents/ {{
  proxy_pass http://{upstream}/;
  proxy_set_header Upgrade $http_upgrade;
  proxy_set_header Connection "upgrade";
  {more}
}}"""


@contextlib.contextmanager
def behind_nginx(address, more="proxy_http_version 1.1;"):
    with tempfile.TemporaryDirectory() as name:
        made = Authority(Path(name)).issue("server")
        locations = _LOCATION.format(upstream=address.removeprefix("ws://"), more=more.format(folder=name))
        Path(name, "users").write_text("agent:{PLAIN}p@ss\n")
        with nginx.running(Path(name), nginx.Tls(made.certificate_file, made.key_file), locations=locations) as proxy:
            yield proxy


class Office:
    """Its firewall refuses WebSockets to all but 127.0.0.1, or `drops` them. Its proxy takes every host for that one.

    `requests` are those that the proxy has got. A `response` takes the place of its consent, in the first
    `refusals` of them.
    """

    def __init__(self):
        self.drops, self.response, self.requests, self.port = False, None, [], 0
        self.refusals = float("inf")
        self._connect, self._writers = happy_eyeballs.connect, []

    def cut(self):
        """Close all tunnels, as a proxy does when it restarts."""
        for writer in self._writers:
            writer.close()

    async def firewall(self, host, port):
        if host == "127.0.0.1":
            return await self._connect(host, port)
        if self.drops:
            await asyncio.Future()
        raise ConnectionRefusedError("the firewall refuses")

    async def proxy(self, reader, writer):
        self._writers.append(writer)
        with contextlib.suppress(OSError, EOFError), contextlib.closing(writer):
            self.requests.append(request := (await reader.readuntil(b"\r\n\r\n")).decode())
            if self.response is not None and len(self.requests) <= self.refusals:
                writer.write(self.response + request.encode())
                return
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", request.split()[1].rpartition(":")[2])
            self._writers.append(far_writer)
            writer.write(b"HTTP/1.0 200 Connection established\r\nVia: office\r\n\r\n")
            await asyncio.gather(_copy(reader, far_writer), _copy(far_reader, writer))


async def _copy(reader, writer):
    with contextlib.suppress(OSError), contextlib.closing(writer):
        while (data := await reader.read(1 << 16)) and not writer.is_closing():
            writer.write(data)


@pytest.fixture(name="proxy")
async def office_proxy(monkeypatch):
    made, tasks = Office(), []
    server = await asyncio.start_server(lambda *ends: tasks.append(asyncio.create_task(made.proxy(*ends))), "127.0.0.1")
    made.port = server.sockets[0].getsockname()[1]
    monkeypatch.setattr(happy_eyeballs, "connect", made.firewall)
    monkeypatch.setattr(web_proxy, "_proxied", {})
    monkeypatch.setenv("HTTPS_PROXY", f"http://127.0.0.1:{made.port}")
    yield made
    server.close()
    made.cut()
    await asyncio.gather(*tasks)
