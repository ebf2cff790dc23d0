"""`MessageRouter.call` with streams, keys, timeouts and headers, and what it shows to monitoring."""

import asyncio
import gc
import json
import sys
from collections import Counter
from contextlib import suppress
from types import MappingProxyType, SimpleNamespace
from unittest.mock import patch

import aiohttp
import pytest
from aiohttp import web
from prometheus_client import CollectorRegistry
from router_peers import DiscoveringPeers, Peers, router_for
from waiting import until

from peercore import metrics
from peercore.errors import NoAgentAvailable
from peercore.pool.errors import ServerError, StatusError
from peercore.routing import call_counts
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.message_router import HttpPeerService, MessageRouter
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue
from peercore.services.registry import ServiceRegistry

DOWN = "http://127.0.0.1:1"


class Models:
    """Agents on one server. Each streams its name, and then what the test puts into its job's queue.

    None ends that stream, and "break" resets it. An agent whose name is a number responds with that status instead.
    """

    def __init__(self, pool):
        self.pool = pool
        self.url = ""
        self.requests = []
        self.streams = []  # the queues of the running jobs

    async def handle(self, request):
        agent, body = request.path.split("/")[1], await request.read()
        port = request.transport.get_extra_info("peername")[1]
        self.requests.append(
            SimpleNamespace(agent=agent, target=request.raw_path, port=port, headers=request.headers, body=body)
        )
        job = json.loads(body)
        if agent.isdigit():
            return web.Response(status=int(agent), text="sorry", headers={"Location": "/ann"})
        if job.get("reset"):
            request.transport.abort()
        await asyncio.sleep(job.get("delay", 0))
        if not job.get("stream"):
            return web.json_response(agent, headers={"Set-Cookie": "session=1"})
        response = web.StreamResponse()
        await response.prepare(request)
        self.streams.append(tokens := asyncio.Queue())
        try:
            await response.write(agent.encode())
            while (token := await tokens.get()) not in (None, "break"):
                await response.write(token)
            if token == "break":
                request.transport.abort()
        finally:
            self.streams.remove(tokens)
        return response

    def router(self, *agents, service=HttpPeerService, anycast="ranked", **options):
        router = router_for(service(self.pool, **options), *agents, anycast=anycast)
        for agent in router.registry.agents:
            agent.endpoint = DOWN if agent.entity_id == "down" else f"{self.url}/{agent.entity_id}"
        return router


class Wrapped(HttpPeerService):
    async def send_message(self, peer, message_type, payload, registry_address=None):
        return await super().send_message(peer, message_type, payload | {"signed": True}, registry_address)


@pytest.fixture(params=["native", "python"])
async def models(request):
    async with PooledConnectionManager() as pool:
        if request.param == "python":
            pool._post_json = PooledConnectionManager._post_json.__wrapped_function__.__get__(pool)
        models = Models(pool)
        runner = web.ServerRunner(web.Server(models.handle, handler_cancellation=True), shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        models.url = f"http://127.0.0.1:{runner.addresses[0][1]}"
        yield models
        await runner.cleanup()


def call(router, job=None, **options):
    return router.call(job or {}, capability="cap", **options)


def stream(router, **options):
    return call(router, {"stream": True}, read_response=False, **options)


def ended(router, capability="cap"):
    return {name: calls for name, calls in router._call_figures()["calls"][capability].items() if calls}


# -- streams


@pytest.mark.parametrize("service", [HttpPeerService, Wrapped])
async def test_tokens_arrive_one_by_one_and_the_stream_holds_its_slot(models, service):
    router = models.router("ann", service=service, max_connections=1)
    chunks = (await stream(router)).iter_chunks()
    assert await anext(chunks) == b"ann"
    with pytest.raises(NoAgentAvailable, match="had room"):
        await call(router, wait=0)
    for token in (b"\xff\x00", b"two"):
        models.streams[0].put_nowait(token)
        assert await anext(chunks) == token
    models.streams[0].put_nowait(None)
    assert await anext(chunks, None) is None
    assert await call(router, wait=0) == "ann"
    assert ended(router) == {"replied": 2, "no_agent": 1}


async def test_errors_and_failover_come_before_the_response(models):
    router = models.router("down", "503", "ann", anycast="first", busy_statuses=[503])
    async with await stream(router) as response:
        assert await response.content.readany() == b"ann"
    for status, kind in ((302, StatusError), (404, StatusError), (500, ServerError)):
        router = models.router(str(status), max_connections=1)
        for _ in range(2):
            with pytest.raises(kind) as raised:
                await stream(router, wait=0)
            assert (raised.value.status, raised.value.body) == (status, b"sorry")


async def test_a_released_stream_frees_its_slot_at_once_and_stops_the_agent(models):
    router = models.router("ann", max_connections=1)
    (await stream(router)).release()
    assert await call(router, wait=0) == "ann"
    await until(lambda: not models.streams)
    assert ended(router) == {"replied": 1, "cancelled": 1}


@pytest.mark.parametrize("service", [HttpPeerService, Wrapped])
@pytest.mark.parametrize("how", ["response", "iterator", "begun iterator"])
async def test_a_dropped_stream_is_released_without_the_collector(models, how, service):
    router = models.router("ann", service=service, max_connections=1)
    gc.disable()
    try:
        held = await stream(router)
        if how != "response":
            held = held.iter_chunks()
        if how == "begun iterator":
            await anext(held)
        del held
        assert await call(router) == "ann"
        await until(lambda: not models.streams)
    finally:
        gc.enable()


async def test_a_stream_is_closed_if_the_wrapper_fails_afterwards(models):
    class Failing(HttpPeerService):
        async def send_message(self, *arguments, **keywords):
            await super().send_message(*arguments, **keywords)
            raise OSError("the audit log is full")

    with pytest.raises(OSError, match="audit log") as kept:
        await stream(models.router("ann", service=Failing))
    await until(lambda: not models.streams)
    assert kept.value.__notes__ == ["at agent 'ann'"]


async def test_clients_that_leave_at_the_last_event_show_a_working_agent(models):
    router = models.router("ann", "ben")
    key = next(key for key in map(str, range(99)) if key_order(key, ["ann", "ben"])[0] == "ann")
    for _ in range(6):
        with pytest.raises(aiohttp.ClientConnectionError):
            await call(router, {"reset": True}, key=key)
        (await stream(router, key=key)).release()
    figures = router._call_figures()
    assert (figures["ejected_agents"], figures["failing"]) == ({"cap": 0}, {})


async def test_a_stream_that_has_ended_frees_its_slot_before_it_is_read(models):
    router = models.router("ann", max_connections=1)
    response = await stream(router)
    models.streams[0].put_nowait(None)
    assert await call(router) == "ann"
    assert await response.read() == b"ann"


async def test_broken_streams_name_their_agent_and_eject_it(models):
    router = models.router("ann", "ben")
    key = next(key for key in map(str, range(99)) if key_order(key, ["ann", "ben"])[0] == "ann")
    for _ in range(5):
        response = await stream(router, key=key)
        models.streams[-1].put_nowait("break")
        with pytest.raises(aiohttp.ClientPayloadError, match="at agent 'ann'"):
            await response.read()
    assert await call(router, key=key) == "ben"
    assert (ended(router), router._call_figures()["ejected_agents"]) == ({"failed": 5, "replied": 1}, {"cap": 1})


async def test_the_sweep_leaves_a_stream_alone(models):
    router = models.router("ann")
    response = await stream(router)
    for _ in range(3):
        router.peer_service._sweep()
    models.streams[0].put_nowait(None)
    assert await response.read() == b"ann"
    router.peer_service._sweep()
    assert not router.peer_service._pooled


async def test_total_timeout_limits_the_headers_and_each_pause_but_not_the_length(models):
    router = models.router("ann", total_timeout=0.4)
    chunks = (await stream(router)).iter_chunks()
    for _ in range(12):
        assert await anext(chunks)
        await asyncio.sleep(0.05)
        models.streams[0].put_nowait(b"x")
    await anext(chunks)
    with pytest.raises(TimeoutError, match="at agent 'ann'"):
        await anext(chunks)
    with pytest.raises(TimeoutError, match=r"no response within total_timeout \(0.4 s\)"):
        await call(router, {"delay": 9}, read_response=False)
    assert len(models.requests) == 2


async def test_a_timeout_limits_the_whole_stream(models):
    response = await stream(models.router("ann"), timeout=0.3)
    with pytest.raises(TimeoutError):  # noqa: PT012
        async for _ in response.iter_chunks():
            await asyncio.sleep(0.01)
            for tokens in models.streams:
                tokens.put_nowait(b"x")


def test_a_stream_of_a_closed_loop_frees_its_slot():
    pool = PooledConnectionManager()
    router = router_for(HttpPeerService(pool, max_connections=1), "ann")

    async def open_one():
        async def serve(reader, writer):
            await reader.readuntil(b"}")
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            writers.append(writer)

        writers = []
        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        router.registry.agents[0].endpoint = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        response = await stream(router, wait=0)
        server.close()
        writers[0].transport.abort()
        return response

    for _ in range(2):
        assert asyncio.run(open_one()).status == 200


# -- timeouts and headers


@pytest.mark.parametrize("service", [HttpPeerService, Wrapped])
async def test_headers_and_timeout_apply_to_every_agent_tried(models, service):
    router = models.router("down", "ann", service=service, anycast="first", headers={"A": "1", "B": "1"})
    assert await call(router, {"text": "я\ud800"}, headers=iter([("b", "2")])) == "ann"
    (sent,) = models.requests
    assert (sent.headers["A"], sent.headers.getall("B")) == ("1", ["2"])
    assert sent.body.startswith('{"text": "я\\ud800"'.encode())
    with pytest.raises(TimeoutError):
        await call(router, {"delay": 9}, timeout=0.05)
    router = models.router("ann", service=service, total_timeout=0.01)
    assert await call(router, {"delay": 0.05}, timeout=None) == await call(router, {"delay": 0.05}, timeout=9) == "ann"


async def test_an_idempotency_key_causes_no_second_request(models):
    router = models.router("ann", "500", anycast="first", max_retries=3)
    await call(router)  # a reused connection that breaks would let the pool resend
    with pytest.raises(aiohttp.ClientConnectionError, match="at agent 'ann'"):
        await call(router, {"reset": True}, headers={"Idempotency-Key": "1"})
    with pytest.raises(ServerError):
        await call(models.router("500", max_retries=3), headers={"Idempotency-Key": "1"})
    assert len(models.requests) == 3


@pytest.mark.parametrize(
    "options",
    [{"headers": {"A": "1\r\n"}}, {"headers": {"Content-Length": "99"}}, {"headers": {"A": 1}}, {"timeout": "1"}],
    ids=str,
)
async def test_a_bad_argument_blames_no_agent(models, options):
    router = models.router("ann", "ben")
    for _ in range(12):
        with pytest.raises((TypeError, ValueError), match=r"header|timeout") as raised:
            await call(router, **options)
    assert "agent" not in f"{raised.value} {vars(raised.value)}"
    assert (models.requests, router._fleets.ejections._errors, router._call_figures()["failing"]) == ([], {}, {})
    assert {await call(router), await call(router)} == {"ann", "ben"}


@pytest.mark.parametrize(
    "options", [{"read_response": False}, {"timeout": None}, {"headers": {}}, {"path": ""}, {"job": b"{}"}], ids=str
)
async def test_the_keywords_need_http_agents(models, options):
    peers = Peers("ann")
    with pytest.raises(TypeError, match="need an HttpPeerService, not Peers"):
        await call(router_for(peers, "ann"), **options)
    router = models.router("ann", "local")
    router.register_agent("local", len)
    with pytest.raises(TypeError, match="local agents"):
        await call(router, **options)
    assert (peers.targets, models.requests) == ([], [])
    router = models.router("ann")
    router.register_agent("local", len)
    assert await call(router, **options)


async def test_the_keywords_stay_on_the_native_path(models):
    vars(models.pool).pop("_post_json", None)
    keywords = {"key": "k", "priority": 1, "wait": 2.5, "path": "/v1", "timeout": 9, "headers": {"A": "1"}}
    with (
        patch("peercore.pool.manager.read_json_post", side_effect=AssertionError),
        patch("peercore.routing.router.Call", side_effect=AssertionError),
    ):
        (await stream(models.router("ann"), **keywords)).release()
        (await stream(models.router("ann"))).release()
        assert await call(models.router("ann"), b"{}", **keywords) == b'"ann"'


@pytest.mark.usefixtures("router_time")
@pytest.mark.parametrize("kind", ["distributed", "service"])
async def test_a_success_runs_no_python_of_the_router_even_beside_a_failed_agent(models, kind, tmp_path):
    router = MessageRouter(HttpPeerService(models.pool))
    router.registry = DistributedRegistry("gateway") if kind == "distributed" else ServiceRegistry(tmp_path)
    register = router.registry.register_local if kind == "distributed" else router.registry.register_async
    for agent in "ann", "500":
        await register(agent, agent, f"{models.url}/{agent}", ["cap"])
    key = next(key for key in map(str, range(99)) if key_order(key, ["ann", "500"])[0] == "ann")
    await call(router)
    with pytest.raises(ServerError):
        await call(router)
    await register("ann", "ann", f"{models.url}/ann", ["cap"])  # as a heartbeat
    await call(router, key=key)
    files = set()
    sys.setprofile(lambda frame, *_: files.add(frame.f_code.co_filename))
    try:
        assert await call(router, key=key) == "ann"
    finally:
        sys.setprofile(None)
    assert [file for file in files if "peercore/routing" in file] == []


# -- bytes and paths


class Logged(HttpPeerService):
    async def send_message(self, peer, message_type, payload, registry_address=None):
        self.seen = message_type, payload
        return await super().send_message(peer, message_type, payload, registry_address)


@pytest.mark.parametrize("service", [HttpPeerService, Logged])
async def test_bytes_pass_untouched_through_a_failover(models, service):
    router = models.router("down", "503", "ann", service=service, anycast="first", busy_statuses=[503])
    body = '{ "text" :"я\\u044f", "n": 1.50}'.encode()
    assert await call(router, body) == b'"ann"'
    assert [(each.body, each.headers["Content-Type"]) for each in models.requests] == [(body, "application/json")] * 2
    assert service is HttpPeerService or router.peer_service.seen == ("message", body)
    async with await call(router, b'{"stream": true}', read_response=False) as response:
        assert await response.content.readany() == b"ann"


async def test_a_header_gives_bytes_another_type(models):
    await call(models.router("ann"), b"{}", headers={"content-type": "audio/wav"})
    await call(models.router("ann", headers={"Content-Type": "audio/ogg"}), b"{}")
    assert [each.headers.getall("Content-Type") for each in models.requests] == [["audio/wav"], ["audio/ogg"]]


@pytest.mark.parametrize("compat", ["native", "v1.2"])
async def test_no_job_runs_in_the_session_of_another(models, compat):
    async with PooledConnectionManager(compat=compat) as models.pool:
        router = models.router("ann")
        router.registry.agents[0].endpoint = f"{models.url}/ann".replace("127.0.0.1", "localhost")
        await call(router, {})
        await call(router, {})
        await call(router, {}, headers={"Cookie": "session=bob"})
    assert [each.headers.get("Cookie") for each in models.requests] == [None, None, "session=bob"]


async def test_the_reply_to_bytes_stays_bytes_when_python_sends_the_request(models):
    router = models.router("ann")
    assert await call(router, b"{}", headers=MappingProxyType({"X-Tenant": "acme"})) == b'"ann"'


@pytest.mark.parametrize(
    ("path", "target"),
    [
        (None, "/ann/run?key=a%2Fb"),
        ("", "/ann?key=a%2Fb"),
        ("v1/chat?n=1#top", "/ann/v1/chat?key=a%2Fb&n=1"),
        ("/я b", "/ann/%D1%8F%20b?key=a%2Fb"),
        ("/ HTTP/1.1\r\nX-Evil: 1\r\n\r\n", "/ann/%20HTTP/1.1%0D%0AX-Evil:%201%0D%0A%0D%0A?key=a%2Fb"),
        ("http://other.invalid/", "/ann/http://other.invalid/?key=a%2Fb"),
    ],
)
@pytest.mark.parametrize("service", [HttpPeerService, Wrapped])
async def test_a_path_replaces_that_of_the_service(models, service, path, target):
    router = models.router("ann", service=service, path="/run")
    router.registry.agents[0].endpoint += "?key=a%2Fb"
    assert await call(router, path=path) == "ann"
    assert [(each.target, "X-Evil" in each.headers) for each in models.requests] == [(target, False)]


async def test_all_paths_share_an_agents_slots_and_connections(models):
    router = models.router("ann", max_connections=1)
    async with await stream(router, path="/chat"):
        with pytest.raises(NoAgentAvailable, match="had room"):
            await call(router, path="/embeddings", wait=0)
    for number in range(3):
        await call(router, path=f"/{number}")
    assert len({each.port for each in models.requests[1:]}) == 1


@pytest.mark.parametrize(
    "options", [{"path": b"/"}, {"path": "\ud800"}, {"priority": None}, {"priority": "1"}], ids=ascii
)
async def test_a_wrong_path_or_priority_sends_nothing(models, options):
    with pytest.raises((TypeError, ValueError), match=r"path|priority|surrogate"):
        await call(models.router("ann"), **options)
    assert models.requests == []


# -- keys


def key_order(key, agents):
    """The agents by their scores. This is the published hash, which no release may change."""

    def mix(value):
        value = (value ^ value >> 30) * 0xBF58476D1CE4E5B9 % 2**64
        value = (value ^ value >> 27) * 0x94D049BB133111EB % 2**64
        return value ^ value >> 31

    def hash_of(text):
        value = 0xCBF29CE484222325
        for byte in text.encode(errors="surrogatepass"):
            value = (value ^ byte) * 0x100000001B3 % 2**64
        return mix(value)

    return sorted(agents, key=lambda agent: mix((hash_of(agent) + hash_of(key)) % 2**64), reverse=True)


@pytest.mark.parametrize("policy", ["ranked", "first", "round_robin"])
@pytest.mark.parametrize("size", [4, 200])
async def test_a_key_ranks_the_whole_fleet_with_any_service_and_policy(policy, size):
    agents = [f"agent-{number}" for number in range(size)]
    keys = ["", "я\ud800", *(f"talk-{number}" for number in range(200))]
    peers = DiscoveringPeers()
    router = router_for(peers, *reversed(agents), anycast=policy)
    for key in keys:
        await call(router, key=key)
    assert peers.targets == [key_order(key, agents)[0] for key in keys]
    shares = Counter(peers.targets)
    assert min(shares.values()) > 35 if size == 4 else len(shares) > 110


async def test_a_key_passes_over_failing_and_full_agents_and_then_waits(models):
    agents = ["ann", "ben", "cy", "down"]
    key = next(key for key in map(str, range(99)) if key_order(key, agents)[0] == "down")
    router = models.router(*agents, max_connections=1)
    responses = [await stream(router, key=key) for _ in range(3)]
    order = [each.agent for each in models.requests]
    assert order == key_order(key, agents)[1:]
    waiting = asyncio.ensure_future(call(router, key=key))
    await until(lambda: router._call_figures()["waiting_calls"]["cap"])
    responses[1].release()
    assert await waiting == order[1]


async def test_a_key_finds_a_new_agent_of_a_large_idle_fleet():
    peers = DiscoveringPeers()
    router = MessageRouter(peers)
    router.registry = DistributedRegistry("gateway")
    agents = [f"agent-{number}" for number in range(100)]
    owner, *others = key_order("talk", agents)
    for agent in others:
        await router.registry.register_local(agent, agent, DOWN, ["cap"])
    await call(router, key="talk")
    await router.registry.register_local(owner, owner, DOWN, ["cap"])
    await call(router, key="talk")
    assert peers.targets == [others[0], owner]


async def test_a_key_must_be_a_string():
    with pytest.raises(TypeError, match="key must be str, not int"):
        await call(router_for(Peers("a"), "a"), key=7)


# -- monitoring


async def test_the_metrics_count_each_outcome(models):
    router = models.router("ann", max_connections=1)
    registry = CollectorRegistry()
    registry.register(metrics.Monitor(gateway=router))

    def sample(name, capability="cap", **labels):
        labels = {"router": "gateway", "capability": capability, **labels}
        return registry.get_sample_value(f"peercore_router_{name}", labels)

    response = await stream(router)
    cancelled, served = asyncio.ensure_future(call(router)), asyncio.ensure_future(call(router))
    await until(lambda: sample("waiting_calls") == 2)
    assert sample("running_calls") == 1
    cancelled.cancel()
    models.streams[0].put_nowait("break")
    await served
    for number in range(3):
        with suppress(NoAgentAvailable):
            await router.call({}, capability=f"typo {number}")
    outcomes = [sample("calls_total", outcome=each) for each in ("replied", "failed", "no_agent", "cancelled")]
    assert (outcomes, response.closed) == ([1, 1, 0, 1], True)
    assert sample("calls_total", "(other)", outcome="no_agent") == 3
    assert [sample(name) for name in ("running_calls", "waiting_calls", "waited_calls_total")] == [0, 0, 2]
    assert sample("wait_seconds_total") > 0


async def test_the_labels_are_bounded():
    router = MessageRouter(DiscoveringPeers())
    router.registry = DistributedRegistry("gateway")
    for name in map(str, range(call_counts.MAX_LABELS + 5)):
        await router.registry.register_local(name, name, DOWN, [name])
        await router.call({}, capability=name)
    assert len(router._call_figures()["calls"]) == call_counts.MAX_LABELS + 1
    assert ended(router, "(other)") == {"replied": 5}


async def test_a_router_is_degraded_while_recent_calls_fail_and_recovers_by_itself(router_time):
    router = router_for(Peers())
    router.register_agent("a", lambda job: 1 / job["n"])
    monitor = metrics.Monitor(gateway=router)

    async def reasons_after(*numbers):
        for number in numbers:
            with suppress(NoAgentAvailable, ZeroDivisionError):
                await call(router, {"n": number})
        return monitor.health()["reasons"]

    assert await reasons_after(1) == ["gateway: the last 1 calls for '(other)' failed or found no agent"]
    router.registry = router_for(Peers(), "a").registry
    assert await reasons_after(1, 0, 0, 0, 0) == []
    assert await reasons_after(0) == ["gateway: the last 5 calls for 'cap' failed or found no agent"]
    assert monitor.health()["status"] == "degraded"
    assert await reasons_after(1) == []
    router_time.now += 61
    assert await reasons_after(0)
    router_time.now += 61
    assert await reasons_after() == []


async def test_a_rejected_job_and_a_full_fleet_of_running_streams_degrade_nothing(models):
    rejecting, full = models.router("400"), models.router("ann", max_connections=1)
    with pytest.raises(StatusError):
        await call(rejecting)
    async with await stream(full):
        with pytest.raises(NoAgentAvailable):
            await call(full, wait=0)
        assert metrics.Monitor(rejecting=rejecting, full=full).health()["reasons"] == []


async def test_a_dead_letter_names_the_agent(models, tmp_path):
    failure = KeyError("model")

    def fail(_):
        raise failure

    routers = {"http": models.router("500"), "local": models.router("ann")}
    routers["local"].register_agent("ann", fail)

    async def send(message):
        await call(routers[message.recipient_id])

    async with PersistentOfflineQueue(str(tmp_path / "jobs.db")) as queue:
        for name in ("http", "local", "local"):
            await queue.enqueue("acme", name, "job", {}, max_retries=1)
        async with DeliveryWorker(queue, send) as worker:
            await worker.idle()
        errors = [record["error_message"] for record in await queue.records()]
    assert "Server error: 500 (at agent '500')" in errors[0]
    assert [error.partition("KeyError: ")[2] for error in errors[1:]] == ["'model' (at agent 'ann')"] * 2
    assert failure.args == ("model",)
