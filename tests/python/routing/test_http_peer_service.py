"""`HttpPeerService`, alone and behind `MessageRouter.call`."""

import asyncio
import json
from decimal import Decimal
from unittest.mock import patch

import pytest
from aiohttp import web
from router_peers import router_for
from waiting import until

from peercore.errors import NoAgentAvailable
from peercore.pool import errors
from peercore.routing import http_service
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.message_router import HttpPeerService, MessageRouter
from peercore.services.registry import ServiceRegistry

DOWN = "http://127.0.0.1:1"


class Agents:
    """A server whose first path segment is a status to respond with, or "hold" to wait for `release`."""

    def __init__(self):
        self.url = ""
        self.requests = []
        self.release = asyncio.Event()
        self.respond = None  # replaces the usual response

    async def handle(self, request):
        self.requests.append(request)
        job = await request.json()
        first = request.path.split("/")[1]
        if first == "hold":
            await self.release.wait()
        if self.respond is not None:
            return self.respond()
        status = int(first) if first.isdigit() else 200
        return web.json_response({"at": request.raw_path, "job": job}, status=status, headers={"Location": "/login"})

    @property
    def targets(self):
        return [request.raw_path for request in self.requests]


@pytest.fixture
async def agents():
    server = Agents()
    runner = web.ServerRunner(web.Server(server.handle), shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    server.url = f"http://127.0.0.1:{runner.addresses[0][1]}"
    yield server
    await runner.cleanup()


@pytest.fixture(params=[None, "v1.2"])
async def pool(request):
    async with PooledConnectionManager(compat=request.param) as pool:
        yield pool


@pytest.fixture(params=["native", "python"])
def either_path(request, pool, monkeypatch):
    if request.param == "python":
        monkeypatch.setattr(pool, "_post_json", PooledConnectionManager._post_json.__wrapped_function__.__get__(pool))


def router_at(service, *endpoints, **options):
    """Return a router with an agent at each endpoint. Their ids are "a", "b" and so on."""
    router = router_for(service, *"abcdefgh"[: len(endpoints)], **options)
    for agent, endpoint in zip(router.registry.agents, endpoints, strict=True):
        agent.endpoint = endpoint
    return router


def call(router, **job):
    return router.call(job, capability="cap")


# -- requests and responses


@pytest.mark.usefixtures("either_path")
@pytest.mark.parametrize(
    ("registered", "path", "target"),
    [
        ("", "", "/"),
        ("/jobs", "", "/jobs"),
        ("/jobs/", "", "/jobs/"),
        ("", "run", "/run"),
        ("/v1/", "/run/", "/v1/run/"),
        ("/a%2Fb?key=x", "/run?v=1", "/a%2Fb/run?key=x&v=1"),
    ],
)
async def test_it_posts_to_the_endpoint_plus_the_path(agents, pool, registered, path, target):
    router = router_at(HttpPeerService(pool, path, headers={"X-Key": "secret"}), agents.url + registered)
    assert await call(router, text="é") == {"at": target, "job": {"text": "é"}}
    (request,) = agents.requests
    assert (request.method, request.content_type, request.headers["X-Key"]) == ("POST", "application/json", "secret")


@pytest.mark.usefixtures("either_path")
@pytest.mark.parametrize(
    ("response", "reply"),
    [
        ({"status": 204}, ""),
        ({"status": 202, "content_type": "application/json"}, None),
        ({"text": "{}", "content_type": "application/json"}, {}),
        ({"text": "café", "charset": "latin-1"}, "café"),
        ({"text": "ok", "headers": {"Set-Cookie": "a=b"}}, "ok"),
    ],
)
async def test_any_2xx_succeeds_and_is_decoded_as_by_post(agents, pool, response, reply):
    agents.respond = lambda: web.Response(**response)
    router = router_at(HttpPeerService(pool), agents.url)
    pool.register_peer("own", agents.url)
    assert await call(router) == await pool.post("own", "/", json={}) == reply
    assert (await router.route_message({}, "anycast", capability="cap")).recipients == ["a"]


@pytest.mark.usefixtures("either_path")
@pytest.mark.parametrize("status", [300, 302, 304, 307, 401, 404, 429, 500, 503])
@pytest.mark.parametrize("options", [{}, {"max_retries": 3}], ids=str)
async def test_any_other_status_raises_after_one_request(agents, pool, status, options):
    router = router_at(HttpPeerService(pool, **options), f"{agents.url}/{status}", agents.url)
    with pytest.raises(errors.ServerError if status >= 500 else errors.StatusError) as raised:
        await call(router)
    assert (raised.value.status, agents.targets) == (status, [f"/{status}"])
    assert status == 304 or json.loads(raised.value.body)["at"] == f"/{status}"
    assert (await call(router))["at"] == "/"


async def test_a_2xx_stays_on_the_native_path(agents, pool):
    router = router_at(HttpPeerService(pool), agents.url)
    with patch("peercore.pool.manager.read_json_post", side_effect=AssertionError):
        assert (await call(router))["at"] == "/"


async def test_a_job_that_is_not_json_and_a_reply_that_is_not_raise_their_own_errors(agents, pool):
    router = router_at(HttpPeerService(pool), agents.url, agents.url)
    with pytest.raises(TypeError, match="Decimal"):
        await call(router, price=Decimal(1))
    agents.respond = lambda: web.Response(text="<html>", content_type="application/json")
    with pytest.raises(json.JSONDecodeError):
        await call(router)
    assert len(agents.requests) == 1


@pytest.mark.usefixtures("either_path")
@pytest.mark.parametrize("content_type", ["image/png", "application/json"])
async def test_a_routed_message_arrives_whatever_the_body_of_the_2xx_is(agents, pool, content_type):
    agents.respond = lambda: web.Response(body=b"\x89PNG", content_type=content_type)
    router = router_at(HttpPeerService(pool, failure_threshold=1), agents.url)
    for _ in range(2):  # the breaker stays closed
        assert (await router.route_message({}, "anycast", capability="cap")).recipients == ["a"]


# -- failover


@pytest.mark.usefixtures("either_path")
@pytest.mark.parametrize("compat", [None, "v1.2"])
async def test_a_call_passes_every_agent_that_cannot_get_the_job(agents, pool, compat):
    unusable = [DOWN, f"{agents.url}/429", "tcp://127.0.0.1:1", "no URL", "", None, 7]
    service = HttpPeerService(pool, "/run", busy_statuses=[429])
    with pytest.raises(NoAgentAvailable):
        await router_at(service, *unusable, compat=compat).call({}, capability="cap", wait=0.2)
    assert set(agents.targets) == {"/429/run"}
    router = router_at(service, *unusable, agents.url, compat=compat)
    assert (await call(router))["at"] == "/run"
    assert agents.targets.count("/run") == 1


async def test_a_timeout_ends_the_call(agents, pool):
    router = router_at(HttpPeerService(pool, total_timeout=0.2), f"{agents.url}/hold", agents.url)
    with pytest.raises(asyncio.TimeoutError):
        await call(router)
    assert "/" not in agents.targets


async def test_two_saturated_agents_end_the_search(agents, pool):
    service = HttpPeerService(pool, max_connections=1, connect_timeout=0.3)
    router = router_at(service, *[f"{agents.url}/hold"] * 3, anycast="round_robin")
    busy = asyncio.gather(*(call(router) for _ in range(3)))
    await until(lambda: len(agents.requests) == 3)
    with pytest.raises(NoAgentAvailable) as raised:
        await call(router)
    assert isinstance(raised.value.__cause__, errors.PoolSaturated)
    assert sum(each["failed_requests"] for each in (await pool.get_metrics()).values()) == 2
    agents.release.set()
    await busy


async def test_one_saturated_agent_does_not_end_the_search(agents, pool):
    service = HttpPeerService(pool, max_connections=1, connect_timeout=0.5)
    router = router_at(service, f"{agents.url}/hold", agents.url, anycast="first")
    held = asyncio.ensure_future(call(router))
    await until(lambda: agents.requests)
    assert (await call(router))["at"] == "/"
    agents.release.set()
    await held


async def test_an_agent_whose_breaker_has_opened_is_used_again_within_seconds(agents):
    async with PooledConnectionManager() as pool:
        router = router_at(HttpPeerService(pool, failure_threshold=1), agents.url)
        agents.respond = lambda: web.Response(status=500)
        with pytest.raises(errors.ServerError):
            await call(router)
        agents.respond = None
        with pytest.raises(NoAgentAvailable, match="had room within 1 s"):
            await router.call({}, capability="cap", wait=1)
        assert await call(router)


# -- addresses


@pytest.mark.parametrize("compat", [None, "v1.2"])
async def test_direct_and_broadcast_reach_only_configured_peers(agents, pool, compat):
    service = HttpPeerService(pool)
    service.peers["a"] = f"{agents.url}/configured"
    router = router_at(service, DOWN, f"{agents.url}/listed", compat=compat)
    assert (await router.route_message({}, "multicast", capability="cap")).recipients == ["a", "b"]
    assert sorted(agents.targets) == ["/configured", "/listed"]
    assert (await router.route_message({}, "broadcast")).recipients == ["a"]
    assert (await router.route_message({}, target="a")).success
    router = MessageRouter(service)
    assert "'b' has no address" in (await router.route_message({}, target="b")).errors[-1]
    assert agents.targets[2:] == ["/configured"] * 2


async def test_a_call_by_a_route_returns_the_reply_of_the_next_hop(agents, pool):
    router = router_at(HttpPeerService(pool), DOWN, use_routing_table=True)
    router.peer_service.peers["hop"] = f"{agents.url}/hop"
    router.add_route("a", "hop")
    assert (await call(router))["at"] == "/hop"


@pytest.mark.parametrize("is_distributed", [False, True])
async def test_it_follows_an_agent_that_moves_during_a_request(agents, pool, is_distributed, tmp_path):
    router = MessageRouter(HttpPeerService(pool))
    registry = DistributedRegistry("gateway") if is_distributed else ServiceRegistry(tmp_path, auto_save=False)
    router.registry = registry

    async def register(endpoint):
        if is_distributed:
            await registry.register_local("a", "Agent", endpoint, ["cap"])
        else:
            registry.register("a", "Agent", endpoint, ["cap"])

    await register(f"{agents.url}/hold")
    before = asyncio.ensure_future(call(router))
    await until(lambda: agents.requests)
    await register(f"{agents.url}/moved")
    assert (await call(router))["at"] == "/moved"
    agents.release.set()
    assert (await before)["at"] == "/hold"
    assert len(await pool.get_circuit_states()) == 1


async def test_it_removes_only_its_own_unused_agents(agents, pool, monkeypatch):
    monkeypatch.setattr(http_service, "SWEEP_INTERVAL_S", 0.02)
    pool.register_peer("a", f"{agents.url}/own")
    holding = router_at(HttpPeerService(pool, "/hold"), agents.url)
    router = router_at(HttpPeerService(pool, "/run"), agents.url)
    held = asyncio.ensure_future(call(holding))
    for _ in range(2):  # it comes back after its removal
        assert (await call(router))["at"] == "/run"
        assert len(pool.snapshot()) == 3
        await until(lambda: len(pool.snapshot()) == 2)
    agents.release.set()
    assert (await held)["at"] == "/hold"
    await until(lambda: list(pool.snapshot()) == ["a"])
    assert (await pool.post("a", "/x", json={}))["at"] == "/own/x"


async def test_it_works_after_the_pool_was_stopped(agents, pool):
    router = router_at(HttpPeerService(pool), agents.url)
    await call(router)
    await pool.stop()
    assert await call(router)


async def test_an_override_of_send_message_is_not_bypassed(agents, pool):
    class Signing(HttpPeerService):
        async def send_message(self, peer, message_type, payload, registry_address=None):
            return await super().send_message(peer, message_type, payload, f"{registry_address}/signed")

    assert (await call(router_at(Signing(pool), agents.url)))["at"] == "/signed"


class Forwarding(HttpPeerService):
    async def send_message(self, *args, **kwargs):
        return await super().send_message(*args, **kwargs)


class Delegating:
    def __init__(self, pool):
        self.inner = HttpPeerService(pool)
        self.peers = self.inner.peers

    async def send_message(self, peer, message_type, payload, registry_address=None):
        await asyncio.create_task(self.inner.send_message(peer, message_type, payload, registry_address))
        return True


@pytest.mark.parametrize("wrapper", [Forwarding, Delegating])
async def test_a_wrapper_of_send_message_changes_no_outcome(agents, pool, wrapper):
    router = router_at(wrapper(pool), DOWN, agents.url)
    replies = await asyncio.gather(*(call(router, number=number) for number in range(4)))
    assert [reply["job"]["number"] for reply in replies] == [0, 1, 2, 3]
    assert (await router.route_message({}, "anycast", capability="cap")).recipients == ["b"]
    agents.respond = lambda: web.json_response({})
    assert await call(router) == {}
    agents.respond = lambda: web.Response(text="<html>", content_type="application/json")
    with pytest.raises(json.JSONDecodeError):
        await call(router)


async def test_an_override_may_return_a_reply_of_its_own(agents, pool):
    class Replying(HttpPeerService):
        async def send_message(self, *args, **kwargs):
            return {"sent": await super().send_message(*args, **kwargs)}

    assert await call(router_at(Replying(pool), agents.url)) == {"sent": True}


async def test_an_override_that_drops_the_address_is_told_so(agents, pool):
    class Dropping(HttpPeerService):
        async def send_message(self, peer, message_type, payload):
            return await super().send_message(peer, message_type, payload)

    with pytest.raises(NoAgentAvailable, match="take registry_address"):
        await call(router_at(Dropping(pool), agents.url))


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"timeout": 5}, "'timeout'"),
        ({"path": None}, "path"),
        ({"busy_statuses": 503}, "busy_statuses"),
        ({"busy_statuses": "503"}, "busy_statuses"),
        ({"headers": "x"}, "headers"),
        ({"pool": {}}, "pool"),
        ({"total_timeout": "30"}, "total_timeout"),
        ({"connect_timeout": None, "recovery_timeout": None}, "recovery_timeout"),
        ({"spki_pins": [None]}, "bytes"),
    ],
)
async def test_a_wrong_argument_raises_at_once(pool, arguments, text):
    with pytest.raises(TypeError, match=text):
        HttpPeerService(**{"pool": pool, **arguments})
