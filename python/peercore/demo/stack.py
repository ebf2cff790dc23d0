"""A small v1.2 stack that knows nothing of peercore. The act `switch` copies it to ``server.py`` and runs it there."""

import os
from typing import Any

from fastapi import FastAPI, HTTPException
from services.connection_pool import PooledConnectionManager
from services.message_router import MessageRouter, RoutingStrategy
from services.persistent_offline_queue import PersistentOfflineQueue
from services.rate_limiter import RateLimitConfig, RateLimitMiddleware, TokenBucketRateLimiter
from services.registry import ServiceRegistry

registry = ServiceRegistry(auto_save=False)
for number in range(100):
    skill = "translate" if number < 3 else "chat"
    registry.register(f"agent-{number}", f"Agent {number}", f"http://127.0.0.1:{9000 + number}", [skill])

pool = PooledConnectionManager()
pool.register_peer("agents", os.environ["AGENTS_URL"])  # their inboxes are on this same server
queue = PersistentOfflineQueue(f"queue-{os.getpid()}.db")
online = {"agent-0", "agent-1"}
received: list[str] = []


class PeerService:
    """Posts to the agents that are online, and stores the messages of the others."""

    def __init__(self) -> None:
        self.peers = {each.entity_id: each.endpoint for each in registry.list_all()}

    async def send_message(self, target_id: str, message_type: str, payload: dict[str, Any]) -> bool:
        if target_id in online:
            await pool.post("agents", f"/inbox/{target_id}", json=payload)
        else:
            await queue.enqueue("server", target_id, message_type, payload)
        return True


router = MessageRouter(PeerService())
router.registry = registry
logins = TokenBucketRateLimiter(RateLimitConfig(requests_per_minute=1, burst_size=10))
app = FastAPI()
app.add_middleware(RateLimitMiddleware, rate_limiter=TokenBucketRateLimiter(RateLimitConfig(60, 1_000_000)))


@app.get("/agents/{entity_id}")
async def agent(entity_id: str) -> dict[str, object]:
    """Look an agent up."""
    if (found := registry.find_by_id(entity_id)) is None:
        raise HTTPException(404)
    return {"name": found.entity_name, "endpoint": found.endpoint, "capabilities": found.capabilities}


@app.get("/send/{skill}")
async def send(skill: str) -> dict[str, list[str]]:
    """Send a note to all agents with a skill."""
    await queue.initialize()
    for each in registry.list_all():  # on their behalf, since they do not run
        registry.heartbeat(each.entity_id)
    found = [each.entity_id for each in registry.find_by_capability(skill)]
    result = await router.route_message({"msg_type": "note"}, RoutingStrategy.MULTICAST, capability=skill)
    return {"registry": sorted(found), "router": sorted(result.recipients), "pool": sorted(received)}


@app.get("/wake/{entity_id}")
async def wake(entity_id: str) -> dict[str, list[str]]:
    """Deliver what was stored for an agent."""
    received.clear()
    online.add(entity_id)
    for message in await queue.mark_peer_online(entity_id):
        await router.peer_service.send_message(entity_id, message.message_type, message.payload)
        await queue.mark_delivered(message.message_id)
    return {"queue": received}


@app.post("/inbox/{entity_id}")
async def inbox(entity_id: str) -> None:
    """Receive an agent's message."""
    received.append(entity_id)


@app.get("/login")
async def login() -> str:
    """Admit ten logins, and then one a minute."""
    allowed, _ = await logins.check_rate_limit("everybody")
    if not allowed:
        raise HTTPException(429)
    return "welcome"


@app.get("/health")
async def health() -> dict[str, object]:
    """Tell which worker this is, and where its services come from."""
    services = {"registry": registry, "router": router, "pool": pool, "queue": queue, "limiter": logins}
    return {"worker": os.getpid(), "modules": {name: type(each).__module__ for name, each in services.items()}}


print("loaded", flush=True)
