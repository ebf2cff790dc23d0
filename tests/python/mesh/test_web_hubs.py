"""A hub that takes nothing but HTTP."""

import asyncio
import os

import pytest
from waiting import until
from web_proxies import behind_nginx, office_proxy  # noqa: F401

from benchmarks.servers import reusable_address
from peercore import Identity, Node
from peercore.base.url import parse_url
from peercore.mesh import hubs
from peercore.node.nat import reservation
from peercore.node.nat.relay_client import Refused
from peercore.node.nat.reservation import client_for
from peercore.transports import websocket

WS = "ws://127.0.0.1:0/mesh"


async def hidden(meshes, hub, name):
    member = await meshes.join(hub, name, listen=None)
    member.node.on("echo", lambda message: message.payload)
    await until(lambda: member.addresses)
    return member


async def echoes(caller, called, payload=7):
    await until(lambda: called.name in caller.members and caller.members[called.name].is_living)
    return await caller.node.request(called.node.peer_id, "echo", payload) == payload


async def found_behind(meshes, listen, outside):
    """Return a hub of which the members know only the outside address, as on a hosting platform."""
    hub = await meshes.found(hub=True, listen=listen, advertise=outside)
    hub._membership.own_addresses = lambda: [outside]
    hub._membership.announce()
    return hub


@pytest.mark.integration
@pytest.mark.parametrize("scheme", ["ws", "wss"])
async def test_members_that_only_dial_call_invite_and_return_after_a_restart(meshes, scheme):
    hub = await meshes.found(hub=True, listen=reusable_address(scheme))
    one, (address,) = await meshes.join(hub, "one", admin=True, listen=None), hub.addresses
    await until(lambda: one.addresses == [f"relay+{address}"])
    other = await hidden(meshes, one, "other")
    assert await echoes(one, other, os.urandom(3_000_000))
    await hub.stop()
    await until(lambda: not other.get_stats()["hubs_reservations"] and not other.node.links)
    hub = await meshes.start("server", hub=True, listen=address)
    assert await echoes(one, other)
    assert await echoes(hub, other)
    await hub.remove("other")
    await until(lambda: hub.node.get_stats()["relay_reservations"] == 1)


@pytest.mark.slow
async def test_behind_nginx_below_a_path_idle_links_stay_and_mail_waits(meshes, monkeypatch):
    monkeypatch.setattr(websocket, "PING_INTERVAL_S", 0.2)
    monkeypatch.setattr(reservation, "PING_INTERVAL_S", 1)
    with behind_nginx(inside := reusable_address("ws"), "proxy_http_version 1.1; proxy_read_timeout 3s;") as front:
        hub = await found_behind(meshes, inside, outside := f"wss://127.0.0.1:{front.tls_port}/agents/a@b")
        one, other = [await hidden(meshes, hub, name) for name in ("one", "other")]
        assert await echoes(one, other)
        await asyncio.sleep(4)
        assert other.addresses == [f"relay+{outside}"]
        assert (one.node.get_stats()["links_lost"], other.node.get_stats()["links_lost"]) == (0, 0)

        await other.stop()
        await one.send("other", "note", "kept")
        await one.stop()
        got = []
        (await meshes.start("other", listen=None)).on("note", lambda message: got.append(message.payload))
        await until(lambda: got == ["kept"])


@pytest.mark.integration
async def test_a_mesh_in_an_office_outlasts_a_restart_of_its_proxy(meshes, proxy):
    inside = reusable_address("ws")
    hub = await found_behind(meshes, inside, inside.replace("127.0.0.1", "hub.test"))
    one, other = [await hidden(meshes, hub, name) for name in ("one", "other")]
    assert await echoes(one, other)
    before = len(proxy.requests)
    proxy.cut()
    assert await echoes(one, other)
    assert len(proxy.requests) > before > 0


async def test_a_reservation_that_a_proxy_may_have_cut_does_not_say_that_the_member_is_gone(meshes):
    hub = await meshes.found(hub=True, listen=["tcp://127.0.0.1:0", WS])
    by_tcp, by_web = hubs.relay_addresses(hub.addresses)

    async def told_after_a_reservation_at(address, identity):
        with client_for(address) as relay:
            await relay.reserve(address, identity, name=hub.node.peer_id)
        await until(lambda: not hub.node.get_stats()["relay_reservations"])
        reader, writer = await asyncio.open_connection("127.0.0.1", parse_url(by_tcp).port)
        writer.write(f"peercore relay 1 {identity.peer_id}\n".encode())
        told = await reader.read()
        writer.close()
        return told

    assert await told_after_a_reservation_at(by_web, hub.node.identity) == b""
    assert await told_after_a_reservation_at(by_tcp, hub.node.identity) == b"g"
    with client_for(by_web) as relay, pytest.raises(Refused):
        await relay.reserve(by_web, Identity.create())


async def test_with_both_ways_tcp_is_preferred_and_the_web_still_leads_to_the_member(meshes):
    hub = await meshes.found(hub=True, listen=[WS, "tcp://127.0.0.1:0"])
    one, other = [await hidden(meshes, hub, name) for name in ("one", "other")]
    by_tcp, by_web = hubs.relay_addresses(hub.addresses)
    assert (other.addresses, parse_url(by_web).scheme) == ([by_tcp, by_web], "relay+ws")
    assert await echoes(one, other)
    await until(lambda: one.node.transports.get(other.node.peer_id) == "relay")
    assert await one.node.dial(by_web, other.node.peer_id) == other.node.peer_id


@pytest.mark.integration
async def test_a_burst_of_callers_from_one_address_is_only_slowed(meshes):
    hub = await meshes.found(hub=True, listen=WS)
    one, other = [await hidden(meshes, hub, name) for name in ("one", "other")]
    knocks = (one.hubs.knock(other.addresses[0], other.node.peer_id, b"") for _ in range(150))
    await asyncio.gather(*knocks, return_exceptions=True)
    assert await echoes(await hidden(meshes, hub, "late"), other)


async def test_the_address_of_a_relay_only_dials_and_needs_a_peer_id():
    with pytest.raises(ValueError, match="only outgoing connections"):
        await Node(Identity.create(), "relay+ws://127.0.0.1:1").start()
    async with Node(Identity.create(), None) as node:
        with pytest.raises(ValueError, match="peer_id is missing"):
            await node.dial("relay+ws://127.0.0.1:1")
