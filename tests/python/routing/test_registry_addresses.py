"""Which address a send uses: the configured one always wins, and the router sends once."""

import asyncio
import functools
from types import MappingProxyType, SimpleNamespace
from unittest.mock import Mock

import pytest
from node_pairs import identity
from router_peers import DiscoveringPeers, Peers, router_for
from v12_servers import v12_server

from peercore import Node

pytestmark = pytest.mark.parametrize("strategy", ["multicast", "anycast"])


def route(router, strategy):
    return router.route_message({"msg_type": "note"}, strategy, capability="cap")


@pytest.mark.parametrize(("options", "address"), [({}, "http://a"), ({"compat": "v1.2"}, None)])
async def test_a_service_with_the_parameter_gets_the_address_of_an_unknown_agent(strategy, options, address):
    service = DiscoveringPeers()
    await asyncio.gather(route(router_for(service, "a", **options), strategy), return_exceptions=True)
    assert (service.addresses, service.peers) == ([address], {})


@pytest.mark.parametrize("mapping", [dict, MappingProxyType])
async def test_a_configured_address_wins_even_if_it_fails(strategy, mapping):
    service = DiscoveringPeers(down=("a",), act=lambda _: asyncio.sleep(0))
    service.peers = mapping({"a": "http://proxy"})
    assert not (await route(router_for(service, "a"), strategy)).success
    assert (service.addresses, service.peers) == ([None], {"a": "http://proxy"})


@pytest.mark.parametrize("mapping", [dict, MappingProxyType])
@pytest.mark.parametrize("known", [{}, {"a": "http://proxy"}])
async def test_any_other_service_gets_one_plain_call(strategy, mapping, known):
    seen = []

    async def act(peer):
        await asyncio.sleep(0)
        seen.append((service.peers is peers, dict(peers)))

    service = Peers(down=("a",), act=act)
    peers = service.peers = mapping(dict(known))
    service.add_peer = Mock()
    assert not (await route(router_for(service, "a"), strategy)).success
    assert (seen, peers, service.add_peer.call_count) == ([(True, known)], known, 0)


async def test_a_send_method_that_is_replaced_is_inspected_again(strategy):
    service = SimpleNamespace(peers={}, send_message=lambda peer, message_type, payload: False)
    router = router_for(service, "a")
    assert not (await route(router, strategy)).success
    service.send_message = lambda peer, message_type, payload, registry_address=None: registry_address == "http://a"
    assert (await route(router, strategy)).success


@pytest.mark.parametrize("passes_keywords", [True, False])
async def test_a_decorated_send_method_gets_the_address_if_the_decorator_passes_it_on(strategy, passes_keywords):
    def with_keywords(*args, **kwargs):
        return DiscoveringPeers.send_message(*args, **kwargs)

    def without_keywords(self, peer, message_type, payload):
        return DiscoveringPeers.send_message(self, peer, message_type, payload)

    class Decorated(DiscoveringPeers):
        send_message = functools.wraps(DiscoveringPeers.send_message)(
            with_keywords if passes_keywords else without_keywords
        )

    service = Decorated()
    await route(router_for(service, "a"), strategy)
    assert service.addresses == ["http://a" if passes_keywords else None]


async def test_a_node_keeps_a_configured_link_address(strategy):
    async with Node(identity(1), give_up_after=0.1) as node, Node(identity(2)) as agent:
        node.add_peer(agent.peer_id, "tcp://127.0.0.1:1")
        router = router_for(node, agent.peer_id)
        router.registry.agents[0].endpoint = agent.addresses[0]
        assert not (await route(router, strategy)).success
        assert (dict(node.peers), agent.links) == ({agent.peer_id: "tcp://127.0.0.1:1"}, {})


async def test_a_node_keeps_a_configured_url_that_the_registry_had_too(strategy):
    async with Node(identity(1)) as node, v12_server("peer") as configured, v12_server("peer") as moved:
        node.add_peer("a", configured.url)
        router = router_for(node, "a")
        for router.registry.agents[0].endpoint in (configured.url, moved.url):
            assert (await route(router, strategy)).success
        assert (node.peers["a"], moved.requests) == (configured.url, 0)
