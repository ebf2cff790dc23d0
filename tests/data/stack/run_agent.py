"""Entry point of the example stack: one agent routes three messages and queues one. Prints what it imported and what
arrived."""

import asyncio
import json
import multiprocessing
import os
import sys

ROOT = os.path.dirname(os.path.abspath(__file__))
sys.path[:0] = [ROOT, os.path.join(ROOT, "services")]
os.chdir(ROOT)  # the registry keeps its file in data/agents

import peer_service  # noqa: E402
import rate_limiter  # noqa: E402
import services.peer_service  # noqa: E402
import services.rate_limiter  # noqa: E402
from dispatcher import Dispatcher  # noqa: E402
from peer_discovery import get_registry  # noqa: E402
from peer_service import PeerService  # noqa: E402


class Inboxes(dict):
    """Peers of this process: stands where the connection pool does."""

    def register_peer(self, peer_id, base_url, **options):
        self[peer_id] = []

    async def post(self, peer_id, path, json):
        self[peer_id].append(json["payload"])
        return {"status": "received"}


async def route_three():
    inboxes = Inboxes()
    peers = PeerService("agent", inboxes)
    peers.register_peer("worker", "here")
    get_registry().register("worker", "Worker", "here", ["sum"])
    dispatcher = Dispatcher(peers)
    for number in range(3):
        await dispatcher.dispatch("sum", {"number": number})
    return inboxes["worker"]


async def queue_one():
    inboxes = Inboxes()
    peers = PeerService("agent", inboxes)
    await peers.start()
    peers.register_peer("worker", "here")
    await peers.send_later("worker", {"number": 7})
    while not inboxes["worker"]:
        await asyncio.sleep(0.01)
    await peers.stop()
    return inboxes["worker"], peers.get_queue_status()


def report():
    return {
        "arguments": sys.argv[1:],
        "bare": rate_limiter.__file__,
        "qualified": services.rate_limiter.__file__,
        "one_module": rate_limiter is services.rate_limiter,
        "one_limiter": rate_limiter.get_rate_limiter() is services.rate_limiter.get_rate_limiter(),
        "queues": [peer_service.MessageQueue.__module__, services.peer_service.MessageQueue.__module__],
        "arrived": asyncio.run(route_three()),
        "queued": asyncio.run(queue_one()),
    }


def _report_to(queue):
    queue.put(report())


def report_of_child(method):
    context = multiprocessing.get_context(method)
    queue = context.Queue()
    child = context.Process(target=_report_to, args=(queue,))
    child.start()
    found = queue.get(timeout=60)
    child.join()
    return found


if __name__ == "__main__":
    reports = [report()] if not sys.argv[1:] else [report_of_child(method) for method in sys.argv[1:]]
    print(json.dumps(reports))
