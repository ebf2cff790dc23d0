"""An anycast tries another agent only if the first certainly did not take the message."""

import asyncio
import contextlib
import itertools
import random
from functools import partial

import pytest
from aiohttp import web
from node_pairs import identity
from router_peers import Peers, router_for
from waiting import until

from peercore import Node
from peercore.base.failures import unsent
from peercore.errors import DoNotRetry, LinkLost, RetryLater
from peercore.services import peer_messaging
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

CLOSED_PORT = "127.0.0.1:1"
DOWN = f"http://{CLOSED_PORT}"
AGENT = identity(2).peer_id
_numbers = itertools.count()


async def has_failed_over(router):
    """Send an anycast whose first candidate fails. Return whether the second, "spare", has got it."""
    result = await asyncio.wait_for(router.route_message({"msg_type": "job"}, "anycast", capability="cap"), 20)
    assert len(result.failed_recipients) == 1
    return result.recipients == ["spare"]


def with_local_spare(service, agent, endpoint):
    """Return a router that tries `agent` at `endpoint` first, and then a local handler."""
    router = router_for(service, agent, "spare", anycast="round_robin")
    router.registry.agents[0].endpoint = endpoint
    router.register_agent("spare", lambda _: None)
    return router


@contextlib.asynccontextmanager
async def scripted(*responses):
    """Yield the URL of a server. Each job gets the next response: a status, a URL to redirect to, or None for none."""
    remaining = list(responses)

    async def handle(request):
        if b"capability_query" in await request.read():
            return web.json_response({})
        response = remaining.pop(0) if len(remaining) > 1 else remaining[0]
        if response is None:
            request.transport.abort()
            return web.Response()
        if isinstance(response, str):
            return web.Response(status=307, headers={"Location": response})
        return web.json_response({}, status=response, headers={"Retry-After": "0"})

    runner = web.ServerRunner(web.Server(handle), shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        yield f"http://127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


# -- any service, and local handlers


@pytest.mark.parametrize("mode", ["ranked", "round_robin"])
@pytest.mark.parametrize("waits", [False, True])
@pytest.mark.parametrize("error", [None, ConnectionRefusedError(), TimeoutError(), RetryLater(1)], ids=repr)
async def test_only_retry_later_makes_any_service_fail_over(mode, waits, error):
    async def act(peer):
        if waits:
            await asyncio.sleep(0)
        if peer == "a" and error is not None:
            raise error

    router = router_for(Peers("a", "spare", down=("a",), act=act), "a", "spare", anycast=mode)
    assert await has_failed_over(router) is isinstance(error, RetryLater)


async def test_the_second_agent_can_end_it_too():
    async def act(peer):
        raise RetryLater(1) if peer == "a" else TimeoutError()

    service = Peers(*"abc", act=act)
    await router_for(service, *"abc").route_message({}, "anycast", capability="cap")
    assert service.targets in (["a", "b"], ["a", "c"])


@pytest.mark.parametrize("error", [RetryLater(1), DoNotRetry(), LinkLost()], ids=repr)
async def test_only_retry_later_counts_for_a_local_handler(error):
    def handle(message):
        unsent.mark(error, unsent.Unsent.UNREACHABLE)  # as if a request of its own had failed
        raise error

    router = with_local_spare(None, "a", None)
    router.register_agent("a", handle)
    assert await has_failed_over(router) is isinstance(error, RetryLater)


# -- the connection pool


class PoolService:
    def __init__(self, pool, **options):
        self.peers = {"a": ""}
        self._post = partial(pool.post, **options)

    async def send_message(self, peer, message_type, payload):
        await self._post(peer, "/", json=payload)
        return True


@pytest.mark.parametrize("options", [{}, {"raise_for_status": True}, {"raise_for_status": True, "chunked": True}])
@pytest.mark.parametrize(
    ("responses", "fails_over"),
    [
        ([429], True),
        ([500], False),
        ([None], False),
        ([DOWN], False),
        (["/elsewhere", 429, "/elsewhere", 429], False),
        ([500, 429], False),
    ],
    ids=str,
)
async def test_the_pool_counts_every_attempt_and_redirect(responses, fails_over, options, monkeypatch):
    monkeypatch.setattr("peercore.pool.attempts.retry_delay", lambda *_: 0.0)
    async with PooledConnectionManager() as pool, scripted(*responses) as url:
        pool.register_peer("a", url, max_retries=2)
        service = PoolService(pool, headers={"Idempotency-Key": "k"}, **options)
        assert await has_failed_over(with_local_spare(service, "a", url)) is fails_over


@pytest.mark.parametrize("url", [DOWN, "no URL", f"tcp://{CLOSED_PORT}", None])
async def test_the_pool_fails_over_from_an_unusable_address_and_an_open_breaker(url):
    async with PooledConnectionManager() as pool:
        if url is not None:
            pool.register_peer("a", url, max_retries=1, failure_threshold=1)
        for _ in range(2):
            assert await has_failed_over(with_local_spare(PoolService(pool), "a", url))


async def test_the_pool_fails_over_while_it_is_saturated_but_not_after_a_timeout():
    connections = []
    server = await asyncio.start_server(lambda _, writer: connections.append(writer), "127.0.0.1", 0)
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    async with server, PooledConnectionManager() as pool:
        pool.register_peer("a", url, max_retries=1, max_connections=1, connect_timeout=0.2, total_timeout=0.8)
        first = asyncio.ensure_future(has_failed_over(with_local_spare(PoolService(pool), "a", url)))
        await until(lambda: connections)
        assert await has_failed_over(with_local_spare(PoolService(pool), "a", url))
        assert not await first
        connections[0].close()


# -- peer_messaging, and a node's HTTP peers


class PeerService:
    send_message = peer_messaging.send_message

    def __init__(self):
        self.entity_id = f"failover-{next(_numbers)}"  # a pool of its own
        self.peers = {}


@pytest.fixture(params=["peer_messaging", "node"])
async def http_service(request, monkeypatch):
    monkeypatch.setattr(peer_messaging, "backoff_delay", lambda *_: 0.0)
    monkeypatch.setattr("peercore.node.http_peers._RETRY_DELAYS_S", (0.0, 0.0))
    if request.param == "node":
        async with Node(identity(1)) as node:
            yield node
    else:
        yield PeerService()


@pytest.mark.parametrize("endpoint", [DOWN, "no URL", None])
async def test_an_agent_that_cannot_be_reached_has_not_taken_it(http_service, endpoint):
    assert await has_failed_over(with_local_spare(http_service, "a", endpoint))
    assert await http_service.send_message("a", "job", {}) is False


@pytest.mark.parametrize(
    ("responses", "fails_over"),
    [([429], True), ([404], False), ([504], False), ([None], False), ([503, 429], False), ([429, None], False)],
    ids=str,
)
async def test_every_attempt_over_http_counts(http_service, responses, fails_over):
    async with scripted(*responses) as url:
        assert await has_failed_over(with_local_spare(http_service, "a", url)) is fails_over


async def test_the_failure_of_an_override_is_not_certain():
    class WithFallback(PeerService):
        async def send_message(self, *arguments):
            return await super().send_message(*arguments)

    assert not await has_failed_over(with_local_spare(WithFallback(), "a", DOWN))


async def test_peer_messaging_fails_over_from_a_configured_peer():
    async with scripted(200) as url:
        service = PeerService()
        service.peers = {"a": "no URL", "spare": url}
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(peer_messaging, "backoff_delay", lambda *_: 0.0)
            assert await has_failed_over(router_for(service, "a", "spare"))


# -- a node's links


async def test_a_node_fails_over_from_an_agent_that_has_stopped():
    async with Node(identity(1), give_up_after=0.2) as node:
        async with Node(identity(2)) as agent:
            address = agent.addresses[0]
            await node.dial(address)
            assert await node.send(AGENT, "job")
        await until(lambda: not node.links)
        assert await has_failed_over(with_local_spare(node, AGENT, address))


async def test_a_node_tells_a_written_message_from_one_that_waited_behind_it():
    is_cut = False

    async def relay(reader, writer, *, is_outgoing):
        while (data := await reader.read(65536)) and not (is_cut and is_outgoing and len(data) > 1000):
            writer.write(data)
        if is_cut:
            proxy.close()
        writer.close()

    async def connect(reader, writer):
        from_agent, to_agent = await asyncio.open_connection("127.0.0.1", int(agent.addresses[0].rsplit(":", 1)[1]))
        await asyncio.gather(relay(reader, to_agent, is_outgoing=True), relay(from_agent, writer, is_outgoing=False))

    proxy = await asyncio.start_server(connect, "127.0.0.1", 0)
    address = f"tcp://127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
    async with proxy, Node(identity(1), give_up_after=0.5) as node, Node(identity(2)) as agent:
        node.add_peer(AGENT, address)
        assert await node.send(AGENT, "job")
        is_cut = True
        job = {"noise": random.Random(1).randbytes(2000)}
        routed = with_local_spare(node, AGENT, address).route_message(job, "anycast", capability="cap")
        written = asyncio.ensure_future(routed)
        await until(lambda: not node.links)
        assert await has_failed_over(with_local_spare(node, AGENT, address))
        assert not (await written).success


async def test_a_failed_batch_may_have_been_taken_in_part():
    async with Node(identity(1), give_up_after=0.05) as node:
        node.add_peer(AGENT, f"tcp://{CLOSED_PORT}")
        sends = node.send(AGENT, "job"), node.send_many(AGENT, "job", [1, 2])
        assert [bool(unsent.reason_of(error)) for error in await asyncio.gather(*sends, return_exceptions=True)] == [
            True,
            False,
        ]


async def test_a_node_fails_over_from_a_full_send_queue():
    async with Node(identity(1), queue_policy="error", max_queue_bytes=1 << 20) as node:
        node.add_peer(AGENT, f"tcp://{CLOSED_PORT}")
        node.post(AGENT, "job", bytes(1 << 20))
        router = with_local_spare(node, AGENT, None)
        assert (await router.route_message({"n": bytes(1 << 19)}, "anycast", capability="cap")).recipients == ["spare"]
        await node.stop(0)


async def test_a_message_that_the_node_has_stored_goes_to_no_other_agent(tmp_path):
    async with PersistentOfflineQueue(tmp_path / "queue.db") as queue:
        async with Node(identity(1), give_up_after=0.05, queue_policy="spill", queue=queue) as node:
            assert not await has_failed_over(with_local_spare(node, AGENT, f"tcp://{CLOSED_PORT}"))
            await node.stop(0)
        assert (await queue.get_stats()).pending == 1
