"""An application that uses all five services, for gunicorn (`app`) and for Celery (`celery`).

It makes its objects at import, as v1.2's stacks do. The variable SERVED has its settings, as JSON.
"""

import asyncio
import json
import os
import threading

from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.message_router import MessageRouter, RoutingStrategy
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
from peercore.services.rate_limiter import RateLimitConfig, TokenBucketRateLimiter
from peercore.services.registry import ServiceRegistry

settings = json.loads(os.environ["SERVED"])


class Peers:
    def __init__(self):
        self.peers = {"echo": settings["peer"]}

    async def send_message(self, peer, message_type, payload):
        await pool.get(peer, "/json")
        return True


registry = ServiceRegistry("agents")
registry.register("server", "Server", None, [])
config = RateLimitConfig(0.01, settings["burst"])
limiters = {
    store.partition(":")[0]: TokenBucketRateLimiter(config, store=store, name=settings["name"])
    for store in settings["stores"]
}
pool = PooledConnectionManager()
pool.register_peer("echo", settings["peer"])
router = MessageRouter(Peers())
queue = PersistentOfflineQueue("queue.db")


async def use_async(name):
    await registry.register_async(f"{name}-async", name, None, [])
    registry.register(f"{name}-on-loop", name, None, [])
    routed = await router.route_message({"msg_id": name}, RoutingStrategy.DIRECT, target="echo")
    return {
        "allowed": {kind: (await each.check_rate_limit("all"))[0] for kind, each in limiters.items()},
        "routed": routed.errors or routed.success,
        "queued": bool(await queue.enqueue("server", "absent", "note", {"name": name}, message_id=name)),
    }


_loops = {}


def on_the_workers_loop(coroutine):
    """Greenlets share a thread, which can run only one loop. So they cannot each call `asyncio.run`."""
    if (loop := _loops.get(os.getpid())) is None:
        loop = _loops[os.getpid()] = asyncio.new_event_loop()
        threading.Thread(target=loop.run_forever, daemon=True).start()
    return asyncio.run_coroutine_threadsafe(coroutine, loop).result()


def use(name):
    registry.register(name, name, f"http://{name}", [name])
    result = (on_the_workers_loop if settings["greenlets"] else asyncio.run)(use_async(name))
    return result | {
        "heard": registry.heartbeat(name) and registry.heartbeat("server"),
        "found": [agent.entity_id for agent in registry.find_by_capability(name)],
        "save_error": registry.get_stats()["save_error"],
        "user": os.geteuid(),
    }


def app(environ, start_response):
    body = json.dumps(use(environ["PATH_INFO"].strip("/"))).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


if broker := settings.get("broker"):
    from celery import Celery

    celery = Celery(broker=broker, backend=broker)
    celery.task(name="use")(use)
