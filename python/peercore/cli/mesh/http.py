"""The options of ``mesh up`` that open the gateway."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Annotated

import typer

from peercore.base.extras import needs_extra
from peercore.base.variables import unquoted
from peercore.cli.commands import option, wrong_usage
from peercore.cli.failures import reported

if TYPE_CHECKING:
    from peercore.mesh.mesh import Mesh

Http = Annotated[
    str | None,
    option(
        "HOST:PORT",
        "Serve the HTTP gateway (MCP, A2A, topics, metrics and the dashboard) at this address. Any client with the "
        "gateway token has this member's permissions. The host defaults to 127.0.0.1.",
    ),
]
Origins = Annotated[
    list[str] | None,
    option(
        "URL",
        "A web origin that is allowed to call the gateway (CORS), such as https://app.example. Include the gateway's "
        "own URL if clients use a different host name, for example behind a reverse proxy. Requires --http. Can be "
        "repeated.",
    ),
]


@asynccontextmanager
async def serving_http(mesh: Mesh, address: str | None, origins: list[str] | None) -> AsyncIterator[dict[str, str]]:
    """Serve the gateway if `address` is given, and yield the fields to add to the JSON line that ``up`` prints.

    Enter this before the mesh starts, so that a port conflict does not use up a single-use ticket.
    """
    if address is None:
        if origins:
            raise typer.BadParameter("this option requires --http", param_hint="--origin")
        yield {}
        return
    with reported("", ModuleNotFoundError), needs_extra("gateway", "--http"):
        from peercore.mesh.gateway.guard import TOKEN_VARIABLE
        from peercore.mesh.gateway.server import read_address, serving
    with wrong_usage():
        host, port = read_address(address)
        gateway = mesh.asgi_app(origins=origins or ())
    given = unquoted(os.environ.pop(TOKEN_VARIABLE, "")).strip()  # removed so that MCP servers do not inherit it
    async with serving(gateway, host, port) as url:
        # The URL's fragment has the token. If the user supplied it, keep it out of the output, which may be logged.
        yield {"url": url.partition("#")[0] if given else url}
