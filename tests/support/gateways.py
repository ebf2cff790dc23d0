"""A member's gateway on loopback, and clients for it."""

import json
from contextlib import asynccontextmanager

import httpx

from peercore.mesh.gateway import server

TOKEN = "test-token"
AUTHORIZED = {"Authorization": f"Bearer {TOKEN}"}


@asynccontextmanager
async def serving(mesh, **options):
    """Yield an HTTP client with the token. Its `url` is the gateway's, without a final slash."""
    async with server.serving(mesh.asgi_app(token=TOKEN, **options), "127.0.0.1", 0) as link:
        url = link.partition("/#")[0]
        async with httpx.AsyncClient(base_url=url, headers=AUTHORIZED, timeout=60, verify=False) as http:
            http.url = url
            yield http


@asynccontextmanager
async def mcp_client(url, **options):
    """Yield the official client."""
    import httpx2
    from mcp import Client
    from mcp.client.streamable_http import streamable_http_client

    async with (
        httpx2.AsyncClient(headers=AUTHORIZED, timeout=60) as http,
        Client(streamable_http_client(url, http_client=http), **options) as client,
    ):
        yield client


async def events_of(response):
    """Yield the JSON of each server-sent event."""
    async for line in response.aiter_lines():
        if line.startswith("data:"):
            yield json.loads(line[5:])
