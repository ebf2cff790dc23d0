"""The options of ``mesh up`` that open the gateway."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Annotated

import typer

from peercore.base.extras import needs_extra
from peercore.base.variables import unquoted
from peercore.cli.commands import Text, Texts, option, wrong_usage
from peercore.cli.failures import reported

if TYPE_CHECKING:
    from peercore.mesh.mesh import Mesh

Http = Annotated[
    Text,
    option(
        "HOST:PORT",
        "Open the HTTP gateway at this address. The gateway serves MCP, A2A, topics, metrics and a web page "
        "about the mesh. A client that has the gateway's token acts with this member's rights. A port alone "
        "means 127.0.0.1.",
    ),
]
Origins = Annotated[
    Texts,
    option(
        "URL",
        "The origin of a web application that may call the gateway, such as https://app.example. Also give "
        "the gateway's own URL if clients reach it under another host name, as behind a proxy. Needs --http. "
        "Can be repeated.",
    ),
]


@asynccontextmanager
async def serving_http(mesh: Mesh, address: str | None, origins: list[str] | None) -> AsyncIterator[dict[str, str]]:
    """Serve the gateway if there is an address, and yield what it adds to the ready line.

    Enter it before the mesh starts, so that a port in use costs no ticket.
    """
    if address is None:
        if origins:
            raise typer.BadParameter("it needs --http", param_hint="--origin")
        yield {}
        return
    with reported("", ModuleNotFoundError), needs_extra("gateway", "--http"):
        from peercore.mesh.gateway.guard import TOKEN_VARIABLE
        from peercore.mesh.gateway.server import read_address, serving
    with wrong_usage():
        (host, port), gateway = read_address(address), mesh.asgi_app(origins=origins or ())
    given = unquoted(os.environ.pop(TOKEN_VARIABLE, "")).strip()  # so that no server inherits it
    async with serving(gateway, host, port) as url:
        yield {"url": url.partition("#")[0] if given else url}  # a service's output goes to its log
