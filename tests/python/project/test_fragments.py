"""Runs the manual's fragments: the short examples that are fenced as `py` and omit their setup.

A fragment may use top-level `await`, and the names that `service_names` or `mesh_names` provides. If a `print` call has
a comment, that is its expected output.
"""

import ast
import asyncio
import math
import re
import textwrap

import httpx
import pytest
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.tasks import InMemoryTaskStore
from a2a.types.a2a_pb2 import AgentCard
from aiohttp import test_utils, web
from fastapi import FastAPI
from manual_examples import PAGES, ROOT
from waiting import SAFETY_S, until

from peercore import Identity, Mesh, Node
from peercore.bench.certificates import Authority
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.message_router import HttpPeerService, MessageRouter, RoutingStrategy
from peercore.services.persistent_offline_queue import DeliveryWorker
from peercore.services.rate_limiter import RateLimitConfig, TokenBucketRateLimiter
from peercore.services.registry import ServiceRegistry
from peercore.tasks import Task


def find_fragments():
    """Return each fragment's source by its location, such as `docs/mesh/calls.md:40`."""
    fragments = {}
    for page in PAGES[1:]:  # test_readme.py runs the README's, inside its dispatcher
        text = page.read_text()
        for match in re.finditer(r"```py\n(.*?)```", text, re.S):
            line = text.count("\n", 0, match.start()) + 1
            fragments[f"{page.relative_to(ROOT)}:{line}"] = textwrap.dedent(match[1])
    return fragments


FRAGMENTS = find_fragments()
SAMPLE_TESTS = [location for location, source in FRAGMENTS.items() if "def test_" in source]
SERVICE_FRAGMENTS = [location for location in FRAGMENTS if "/services" in location and location not in SAMPLE_TESTS]
MESH_FRAGMENTS = [location for location in FRAGMENTS if location not in SAMPLE_TESTS + SERVICE_FRAGMENTS]


class FragmentCount(Task):
    """The manual's `Count`, under a name that no other test's task has."""

    text: str

    async def process(self):
        return len(self.text.split())


async def succeed(*arguments):
    return True


async def respond(request):
    """Play the HTTP and WebSocket peer of the connection pool."""
    if request.path == "/ws":
        websocket = web.WebSocketResponse()
        await websocket.prepare(request)
        async for _ in websocket:
            pass
        return websocket
    await request.read()
    if request.path == "/missing":
        return web.Response(status=404)
    return web.json_response({"ok": True})


@pytest.fixture
def run(tmp_path, monkeypatch, capsys):
    """Runs a fragment in a temporary directory, and checks its output."""
    monkeypatch.chdir(tmp_path)

    async def run_fragment(source, names):
        code = compile(source, "<fragment>", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        coroutine = eval(code, names)
        if coroutine is not None:
            await asyncio.wait_for(coroutine, SAFETY_S)
        printed = capsys.readouterr().out.splitlines()
        for expected in re.findall(r"print\(.*\) +# (.*)", source):
            assert expected in printed

    return run_fragment


@pytest.fixture
async def service_names(tmp_path, queue):
    Authority(tmp_path, "ca").issue("client")
    await queue.enqueue("alice", "bob", "note", {"n": 1}, message_id="alice-1", max_retries=1)
    async with DeliveryWorker(queue, lambda message: False) as worker:
        await worker.idle()  # leaves a dead letter

    async with (
        test_utils.RawTestServer(respond) as server,
        PooledConnectionManager() as pool,
        Node(Identity.create(), None) as node,
    ):
        url = f"http://127.0.0.1:{server.port}"
        for peer in ("bob", "node-b", "node-c"):
            pool.register_peer(peer, url)
        yield {
            "asyncio": asyncio,
            "DeliveryWorker": DeliveryWorker,
            "DistributedRegistry": DistributedRegistry,
            "HttpPeerService": HttpPeerService,
            "Identity": Identity,
            "MessageRouter": MessageRouter,
            "RateLimitConfig": RateLimitConfig,
            "RoutingStrategy": RoutingStrategy,
            "ServiceRegistry": ServiceRegistry,
            "app": FastAPI(),
            "limiter": TokenBucketRateLimiter(),
            "node": node,
            "pool": pool,
            "queue": queue,
            "registry": ServiceRegistry(str(tmp_path / "registry")),
            "router": MessageRouter(node),
            "send": succeed,
            "url": url,
        }


@pytest.fixture
async def mesh_names(meshes):
    mesh = await meshes.found("founder")
    server = await meshes.start(None, join=await mesh.invite("server"), region="eu")
    server.register_agent("calculator", succeed, capabilities=["math"])
    server.on("note", succeed)
    ann = await meshes.start(None, join=await mesh.invite("ann"))
    ben = await meshes.start(None, join=await mesh.invite("ben"))
    ann.tasks.serve(FragmentCount)

    space = await mesh.space("project")
    await space.append("decision", "ship it")
    reviewers = space.map("reviewers")
    reviewers["task-7"] = []
    return {
        "asyncio": asyncio,
        "math": math,
        "Count": FragmentCount,
        "DefaultRequestHandler": DefaultRequestHandler,
        "InMemoryTaskStore": InMemoryTaskStore,
        "Mesh": Mesh,
        "ann": ann,
        "ben": ben,
        "calculator": succeed,
        "card": AgentCard(name="Writer"),
        "executor": None,  # no fragment sends an A2A message
        "laptop": ann,
        "mesh": mesh,
        "notes": ["first", "second"],
        "params": {"a": 1, "b": 2},
        "reviewers": reviewers,
        "save_order": succeed,
        "send_email": succeed,
        "server": server,
        "space": space,
        "task": FragmentCount("a b"),
        "ticket": await mesh.invite(),
    }


def fragment_with(text):
    (source,) = [source for source in FRAGMENTS.values() if text in source]
    return source


def client_for(app):
    return httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://127.0.0.1")


@pytest.mark.parametrize("location", SERVICE_FRAGMENTS)
async def test_a_service_fragment_runs(location, run, service_names):
    address = service_names["url"].removeprefix("http://")
    await run(FRAGMENTS[location].replace("127.0.0.1:8001", address), service_names)


def with_platform_marker(location):
    marks = [pytest.mark.linux_only("processes=True")] if "processes=True" in FRAGMENTS[location] else []
    return pytest.param(location, marks=marks)


@pytest.mark.parametrize("location", [with_platform_marker(each) for each in MESH_FRAGMENTS])
async def test_a_mesh_fragment_runs(location, run, mesh_names):
    # An event consumer would loop forever, so it stops after the first event.
    await run(FRAGMENTS[location].replace("event.ack()", "event.ack(); break"), mesh_names)


@pytest.mark.parametrize("location", SAMPLE_TESTS)
def test_a_sample_test_passes(location):
    names = {}
    exec(FRAGMENTS[location], names)
    for name in re.findall(r"def (test_\w+)", FRAGMENTS[location]):
        assert names[name]() is None


async def test_the_decorated_endpoint_is_limited(run):
    app = FastAPI()
    await run(fragment_with("@rate_limit("), {"app": app})
    async with client_for(app) as client:
        statuses = [(await client.post("/login")).status_code for _ in range(20)]
    assert statuses[:3] == [200, 200, 200]
    assert 429 in statuses


async def test_the_gossip_transport_replies_to_the_sender(run, service_names):
    await run(fragment_with("add_gossip_callback"), service_names)
    pool = service_names["pool"]
    paths = []

    async def record(request):
        await request.read()
        paths.append(request.path)
        return web.json_response({})

    await service_names["registry"].register_local("alice", "Alice", service_names["url"], ["sum"])
    async with test_utils.RawTestServer(record) as server, client_for(service_names["app"]) as client:
        pool.register_peer("node-d", f"http://127.0.0.1:{server.port}")
        response = await client.post("/gossip/node-d", json={"type": "gossip_digest", "digest": {}, "round": 0})
        assert response.status_code == 200
        await until(lambda: paths)
    assert paths == ["/gossip/node-a"]


async def test_the_gossip_transport_broadcasts_past_a_failing_peer(run, service_names):
    await run(fragment_with("add_gossip_callback"), service_names)
    reached = []

    async def post(peer, path, json):
        if peer == "node-b":
            raise ConnectionRefusedError
        reached.append(peer)

    service_names["pool"].post = post
    with pytest.raises(ConnectionRefusedError):
        await service_names["send_gossip"]("node-a", {})
    assert reached == ["node-c"]
