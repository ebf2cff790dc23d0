"""Three agents on ports of this machine, and a client for each."""

import asyncio
import os
import sys
import threading
import time

import httpx
import pytest
import uvicorn

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
sys.path[:0] = [ROOT, os.path.join(ROOT, "services")]

TIMEOUT_S = 20


class Running:
    """An agent that serves. `client` asks it; `call(coroutine)` runs something on its loop."""

    def __init__(self, app, loop):
        self.agent, self.limits, self._loop = app.state.agent, app.state.limits, loop
        self._server = uvicorn.Server(uvicorn.Config(app, port=0, log_level="warning"))
        self._serving = asyncio.run_coroutine_threadsafe(self._server.serve(), loop)
        until(lambda: self._server.started or self._serving.done())
        self.url = f"http://127.0.0.1:{self._server.servers[0].sockets[0].getsockname()[1]}"
        self.client = httpx.Client(base_url=self.url, timeout=TIMEOUT_S, verify=False)

    def call(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(TIMEOUT_S)

    def meet(self, other, url=None):
        return self.client.put(f"/peers/{other.agent.entity_id}", json={"url": url or other.url}).json()["delivered"]

    def send(self, message, strategy="direct", **options):
        return self.client.post("/send", json={"message": message, "strategy": strategy, **options}).json()

    def received(self, **fields):
        """The messages with these fields that have arrived."""
        return [each for each in self.client.get("/inbox").json() if fields.items() <= each.items()]

    def stop(self):
        self.client.close()
        self._server.should_exit = True
        self._serving.result(TIMEOUT_S)


def until(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not (found := condition()):
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(0.02)
    return found


@pytest.fixture(scope="session")
def agents(tmp_path_factory):
    os.chdir(tmp_path_factory.mktemp("home"))  # the services keep their files in ./data
    from services.api_server import create_app

    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    running = [Running(create_app(name, message_burst=1000), loop) for name in ("alice", "bob", "carol")]
    yield running
    for each in running:
        each.stop()
    loop.call_soon_threadsafe(loop.stop)
    thread.join(TIMEOUT_S)
    loop.close()


@pytest.fixture
def alice(agents):
    return agents[0]


@pytest.fixture
def bob(agents):
    return agents[1]


@pytest.fixture
def carol(agents):
    return agents[2]


@pytest.fixture
def met(alice, bob, carol):
    """Alice knows the other two."""
    alice.meet(bob)
    alice.meet(carol)
