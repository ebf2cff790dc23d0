"""The HTTP client and server of v1.2's DHT, and the validation of the addresses that nodes exchange.

Every request is a GET with its arguments in the URL, which limits the size of values. `get` distinguishes a failed
request (None) from a dead node (`Unreachable`), because `Contacts` evicts only dead nodes. aiohttp is optional, so it
is imported on first use.
"""

from __future__ import annotations

import asyncio
import errno
import ipaddress
import json
import re
import socket
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, cast

from peercore.base.extras import needs_extra
from peercore.base.logs import get_logger
from peercore.base.open_files import create_server
from peercore.http_dht.records import MALFORMED
from peercore.http_dht.types import K, NodeID, NodeInfo, endpoint_of

logger = get_logger("services.dht_node")

TIMEOUT_S = 5.0
MAX_STORE_BYTES = 4057
"""The limit for key and value together. As hex digits they fill the 8,190 bytes that aiohttp allows a URL."""
_MAX_URL_BYTES = 8190 + len("&copy=86400")
_MAX_RESPONSE_BYTES = 1 << 20
_HOST = re.compile(r"[A-Za-z0-9_.-]{1,253}|[0-9A-Fa-f:.]{2,45}")
_OUT_OF_RESOURCES = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)

Address = tuple[str, int]
Query = Mapping[str, str]


class Unreachable(Exception):
    """No DHT node responds at an address."""


def read_address(host: Any, port: Any) -> Address:
    """Return a host and port that can be put into a URL. Raises ValueError."""
    if not isinstance(host, str) or not _HOST.fullmatch(host.strip("[]")):
        raise ValueError(f"host must be a name or an IP address, got {host!r:.80}")
    if not re.fullmatch("[0-9]{1,5}", str(port)) or not 0 < int(port) < 65536:
        raise ValueError(f"port must be 1 to 65535, got {port!r:.80}")
    return host.strip("[]"), int(port)


def read_seeds(seeds: Iterable[Any]) -> list[Address]:
    """Return the addresses of ``{"host", "port"}`` dicts. Bad ones are skipped with a warning."""
    found = []
    for seed in seeds:
        try:
            found.append(read_address(seed.get("host", "localhost"), seed.get("port", 8000)))
        except MALFORMED as error:
            logger.warning("Skipping the seed %.200r, which is not a dict of host and port: %s", seed, error)
    return found


def read_contact(node_id: str, host: Any, port: Any, source: str) -> NodeInfo:
    """Parse a contact sent by the host `source`, which replaces a wildcard or a remote node's loopback address."""
    host, port = read_address(host or source, port)
    if _is_wildcard(host) or (_is_loopback(host) and not _is_loopback(source)):
        host = source
    return NodeInfo(NodeID.from_hex(node_id), host, port)


def read_contacts(response: dict[str, Any], source: str) -> list[NodeInfo]:
    """Return the first K contacts of a response, without the bad ones."""
    found = []
    named = response.get("nodes")
    for each in named[:K] if isinstance(named, list) else ():
        with suppress(*MALFORMED):
            found.append(read_contact(each["node_id"], each["host"], each["port"], source))
    return found


def _is_wildcard(host: str | None) -> bool:
    return host in ("0.0.0.0", "::", "", None)


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


async def own_host(listening: str, peer: Address) -> str:
    """Return the host to tell `peer`. v1.2's nodes pass it on as it is, so it must not be 0.0.0.0."""
    if not _is_wildcard(listening):
        return listening
    family = socket.AF_INET6 if listening == "::" else socket.AF_INET
    with suppress(OSError, UnicodeError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.setblocking(False)
        await asyncio.get_running_loop().sock_connect(probe, peer)  # asks the routing table, and sends nothing
        return str(probe.getsockname()[0])
    return listening


async def get(address: Address, route: str, query: Query) -> dict[str, Any] | None:
    """Return the response to ``GET /dht/ROUTE``; None if it is refused or too long. Raises Unreachable."""
    with needs_extra("http-dht", "v1.2's DHT"):
        import aiohttp
    if sum(map(len, query.values())) > _MAX_URL_BYTES:  # a server may reset the connection, and so seem dead
        return None
    url = f"{endpoint_of(*address)}/dht/{route}"
    timeout = aiohttp.ClientTimeout(total=TIMEOUT_S, ceil_threshold=60)
    try:
        # No connection is kept: a node has hundreds of contacts, and seldom asks one twice in a row.
        async with (
            aiohttp.ClientSession(timeout=timeout, auto_decompress=False) as http,
            http.get(url, params=query, headers={"Accept-Encoding": "identity"}, allow_redirects=False) as response,
        ):
            if response.status == 400:
                return None
            body = b""
            while len(body) <= _MAX_RESPONSE_BYTES and (more := await response.content.readany()):
                body += more
            content = json.loads(body) if response.status == 200 and len(body) <= _MAX_RESPONSE_BYTES else None
    except (aiohttp.ClientError, OSError, ValueError, RecursionError) as error:
        if getattr(error, "errno", None) in _OUT_OF_RESOURCES:  # which says nothing about the other node
            return None
        raise Unreachable(f"{url}: {error!r}") from None
    if not isinstance(content, dict):
        raise Unreachable(f"{url}: status {response.status} without a JSON object")
    return content


async def serve(
    address: Address, routes: Mapping[str, Callable[[Query, str], dict[str, Any]]]
) -> tuple[int, Callable[[], Awaitable[None]]]:
    """Listen; return the port, and the function that stops the server. Raises OSError.

    A route takes the query and the IP address that it came from. Its KeyError or ValueError becomes a 400.
    """
    with needs_extra("http-dht", "v1.2's DHT"):
        from aiohttp import web

    async def respond(route: str, request: web.Request) -> web.Response:
        try:
            return web.json_response(routes[route](request.query, request.remote or ""))
        except KeyError as error:
            return web.json_response({"error": f"Missing {error.args[0]}"}, status=400)
        except ValueError as error:
            return web.json_response({"error": str(error)}, status=400)

    app = web.Application()
    app.add_routes([web.get(f"/dht/{route}", partial(respond, route)) for route in routes])
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=1.0, max_line_size=_MAX_URL_BYTES)
    await runner.setup()
    loop = asyncio.get_running_loop()
    try:
        server = await create_server(cast("web.Server", runner.server), *address)
    except BaseException:
        await runner.cleanup()
        raise

    async def stop() -> None:
        # asyncio leaks a connection that it has accepted, but not yet set up, when the server closes.
        try:
            for listener in server.sockets:
                loop.remove_reader(listener.fileno())
            for _ in range(3):
                await asyncio.sleep(0)
        finally:
            server.close()
        await runner.cleanup()

    return server.sockets[0].getsockname()[1], stop
