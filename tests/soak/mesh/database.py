"""The PostgreSQL server in which some members share their jobs. It runs on the router that all sites reach."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager

from benchmarks import servers
from benchmarks.namespaces import Host
from benchmarks.node.nat import MIDDLE, entered


class Database:
    """url: at which the members reach it."""

    def __init__(self, server: servers.Server, host: Host) -> None:
        self.url = server.url.replace("127.0.0.1", MIDDLE)
        self._server, self._host = server, host

    @asynccontextmanager
    async def crashed(self) -> AsyncIterator[None]:
        """Kill the server, and afterwards let it recover from its log."""
        self._server.kill()
        await asyncio.sleep(1)  # it does not start while a process of its last run is left
        yield
        await asyncio.to_thread(self._start)

    def _start(self) -> None:
        with entered(self._host):
            self._server.start()


@contextmanager
def database(host: Host) -> Iterator[Database]:
    """Run the server, and end it. It needs no password, since only the soak's namespaces have a route to it."""
    with ExitStack() as stack:
        with entered(host):
            server = stack.enter_context(servers.postgres("-h", f"127.0.0.1,{MIDDLE}"))
        (server.folder / "data/pg_hba.conf").write_text("host all all all trust\n")
        os.kill(server.process_id, signal.SIGHUP)
        yield Database(server, host)
