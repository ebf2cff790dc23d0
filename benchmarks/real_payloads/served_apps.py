"""``python -m benchmarks.real_payloads.served_apps APP PORT AGENTS_URL``: one of the gateways that `served` measures.

All but the example put a route around one of the two sides in `gateways`.
"""

import importlib
import os
import runpy
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import uvicorn
import uvloop
from fastapi import FastAPI, Header, HTTPException, Request, Response
from pydantic import BaseModel

from benchmarks.message_router.readme_dispatcher import BURST, PER_MINUTE, Agent
from benchmarks.real_payloads.gateways import Gateway, with_fastest_python, with_peercore
from benchmarks.servers import free_port
from peercore.services.rate_limiter import RateLimitConfig

_PATH = "/v1/chat/completions"
_MODEL = "assistant-large"  # that of `payloads.chat`
_AGENTS = 10
_EXAMPLE = Path(__file__).parents[2] / "docs/examples/dispatcher"


@asynccontextmanager
async def _on_fastapi(gateway: Gateway, agents: list[Agent]) -> AsyncIterator[Any]:
    app = FastAPI()
    async with gateway(agents) as handle:

        @app.post(_PATH)
        async def chat(request: Request) -> Response:
            return Response(await handle("acme", _MODEL, await request.body()), media_type="application/json")

        yield app


@asynccontextmanager
async def _on_asgi(gateway: Gateway, agents: list[Agent]) -> AsyncIterator[Any]:
    async with gateway(agents) as handle:

        async def app(scope: dict[str, Any], receive: Any, send: Any) -> None:
            if scope["type"] != "http":
                return
            events = [await receive()]
            while events[-1].get("more_body"):
                events.append(await receive())
            reply = await handle("acme", _MODEL, b"".join([event.get("body", b"") for event in events]))
            headers = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(reply))]
            await send({"type": "http.response.start", "status": 200, "headers": headers})
            await send({"type": "http.response.body", "body": reply})

        yield app


class _Routing(BaseModel):
    model: str


@asynccontextmanager
async def _python_with_models(agents: list[Agent]) -> AsyncIterator[Any]:
    """Like the example, it reads the tenant and the model. It cannot stream, nor notice that a client has left."""
    app = FastAPI()
    async with with_fastest_python(agents) as handle:

        @app.post(_PATH)
        async def chat(tenant: Annotated[str, Header(alias="X-Tenant")], request: Request) -> Response:
            body = await request.body()
            if (model := _Routing.model_validate_json(body).model) != _MODEL:
                raise HTTPException(404)
            return Response(await handle(tenant, model, body), media_type="application/json")

        yield app


@asynccontextmanager
async def _example(agents: list[Agent]) -> AsyncIterator[Any]:
    """The example as it is, but with a rate limit that lets the load through."""
    configure = runpy.run_path(str(_EXAMPLE / "run.py"))["configure"]
    os.environ |= configure(Path.cwd(), ["gateway"], [], [free_port(), free_port()])["gateway"]
    sys.path.insert(0, str(_EXAMPLE))
    gateway, cluster = map(importlib.import_module, ("gateway", "cluster"))
    gateway.limiter.set_config("acme", RateLimitConfig(requests_per_minute=PER_MINUTE, burst_size=BURST))
    for name, url, model in agents:
        await cluster.register(name, cluster.Agent(url=url, models=[model], slots=10))
    yield gateway.app


_APPS: dict[str, Callable[[list[Agent]], AbstractAsyncContextManager[Any]]] = {
    "fastapi-peercore": partial(_on_fastapi, with_peercore),
    "fastapi-python": partial(_on_fastapi, with_fastest_python),
    "asgi-peercore": partial(_on_asgi, with_peercore),
    "asgi-python": partial(_on_asgi, with_fastest_python),
    "example": _example,
    "fastapi-python-with-models": _python_with_models,
}


async def _serve(name: str, port: str, agents_url: str) -> None:
    async with _APPS[name]([(f"agent-{n}", f"{agents_url}/{n}", _MODEL) for n in range(_AGENTS)]) as app:
        config = uvicorn.Config(app, port=int(port), http="httptools", ws="none", log_level="warning")
        await uvicorn.Server(config).serve()


if __name__ == "__main__":
    uvloop.run(_serve(*sys.argv[1:]))
