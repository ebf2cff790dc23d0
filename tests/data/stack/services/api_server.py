"""An agent's HTTP server. `uvicorn services.api_server:app` serves the one that AGENT_ID names."""

import math
import os
import sys
from contextlib import asynccontextmanager

sys.path.append(os.path.dirname(os.path.abspath(__file__)))  # the services import each other by their bare names

from agent import Agent
from fastapi import Depends, FastAPI, HTTPException, Request, WebSocket
from message_servers import add_api_route
from peer_discovery import get_registry
from peer_service import Rate

from services import rate_limiter
from services.rate_limiter import EndpointRateLimiter, RateLimitMiddleware, check_rate_limit


def create_app(entity_id, data_dir="data", message_burst=10):
    agent = Agent(entity_id, data_dir, message_burst)
    limits = EndpointRateLimiter(default_rpm=60_000, default_burst=5000)
    limits.set_limit("/auth", requests_per_minute=10, burst_size=5)

    @asynccontextmanager
    async def lifespan(app):
        await agent.start()
        await limits.start()
        yield
        await limits.stop()
        await agent.stop()

    app = FastAPI(lifespan=lifespan)
    app.state.agent, app.state.limits = agent, limits
    app.add_middleware(
        RateLimitMiddleware,
        rate_limiter=limits._rate_limiter,
        key_func=lambda request: f"{request.client.host}:{request.url.path}",
        exclude_paths=["/health", "/auth"],
    )

    @app.get("/health")
    async def health():
        return {"status": "healthy", "agent": entity_id, "limiter": rate_limiter.__file__, "worker": os.getpid()}

    @app.post("/auth")
    async def auth(request: Request):
        allowed, info = await limits.check(request.client.host, "/auth")
        if not allowed:
            raise HTTPException(429, "too many attempts", headers={"Retry-After": str(math.ceil(info["retry_after"]))})
        return {"remaining": info["remaining"]}

    add_api_route(app, agent.peers, Rate(message_burst))

    @app.get("/inbox")
    async def inbox():
        return agent.inbox

    @app.post("/register", dependencies=[Depends(check_rate_limit)])
    async def register(service: dict):
        return get_registry().register(
            entity_id=service["id"], name=service["name"], endpoint=service["url"], capabilities=service["can"]
        )

    @app.delete("/limits")
    async def reset(key: str | None = None):
        await rate_limiter.get_rate_limiter().reset(key)
        return await rate_limiter.get_rate_limiter().get_stats()

    @app.get("/agents")
    async def agents(capability: str):
        found = get_registry().find_by_capability(capability)
        return {each.entity_id: each.registered_at.isoformat() for each in found if each.is_alive()}

    @app.get("/cluster")
    async def cluster():
        return {entry.entity_id: entry.capabilities for entry in agent.discovery.cluster.get_all_entries()}

    @app.put("/peers/{peer_id}")
    async def meet(peer_id: str, peer: dict):
        return {"delivered": await agent.meet(peer_id, peer["url"])}

    @app.get("/peers")
    async def peers():
        metrics = await agent.pool.get_metrics()
        return {
            "peers": {peer_id: metrics[peer_id]["successful_requests"] for peer_id in agent.pool._pools},
            "circuits": await agent.pool.get_circuit_states(),
            "waiting": (await agent.offline.get_stats()).by_recipient,
            "sockets": agent.sockets.get_connected_peers(),
        }

    @app.post("/send")
    async def send(order: dict):
        result = await agent.send(**order)
        return {"success": result.success, "to": result.recipients, "errors": result.errors}

    @app.websocket("/ws/{peer_id}")
    async def socket(websocket: WebSocket, peer_id: str):
        if not await agent.sockets.accept_connection(peer_id, websocket):
            await websocket.close(code=1013)
            return
        try:
            while (received := await agent.sockets.receive_message(peer_id)) is not None:
                await agent.sockets.send_message(peer_id, {"echo": received})
        finally:
            await agent.sockets.disconnect(peer_id)

    return app


app = create_app(os.environ.get("AGENT_ID", "agent"))
