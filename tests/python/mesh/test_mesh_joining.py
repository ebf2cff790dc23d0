"""Tickets, names and removals, between running members."""

import asyncio

import pytest
from waiting import until

from benchmarks.servers import reusable_address
from peercore import Identity, Mesh, Node, cbor
from peercore.errors import InvalidTicket, NotPermitted, RpcError, UnknownPeer
from peercore.mesh.delegated import DelegatedMesh
from peercore.node.protocol import Protocol

pytestmark = pytest.mark.integration


async def echo(method, params):
    return params


def sees(mesh, name, status="alive"):
    return until(lambda: name in mesh.members and mesh.members[name].status == status)


async def test_all_works_straight_after_the_join(meshes):
    server, got, seen = await meshes.found(region="eu", labels={"gpu": 2}), [], []
    server.register_agent("echo", echo)
    server.on("note", lambda message: got.append(message.sender))
    server.on_member(lambda member: member.name == "laptop" and seen.append(member))
    await server.topics.subscribe("doors/#", lambda message: got.append(message.payload))
    laptop = await meshes.start("laptop", join=await server.invite("laptop", work=10), name="ignored")
    far = laptop.members[server.node.peer_id]
    assert (far.name, far.status, far.region, far.labels, far.score) == ("server", "alive", "eu", {"gpu": 2}, 1)
    assert list(server.members) == list(laptop.members) == ["laptop", "server"]
    assert laptop.members[laptop.name].status == server.members["laptop"].status == "alive"
    await laptop.topics.publish("doors/front", "open")
    assert await laptop.call("server:echo", "m", [1]) == [1]
    await laptop.send("server", "note", 1)
    await laptop.stop()
    await until(lambda: sorted(got) == ["laptop", "open"] and seen[-1].status == "left")
    assert seen[0].status == "alive"


async def test_a_stranger_gets_no_link_and_nothing_for_its_knocks(meshes):
    server = await meshes.found()
    async with Node(Identity.create(), None) as stranger, Protocol(stranger) as protocol:
        for request in (None, [2, "join", b""], [1, "join", b"x"], [1, "prove", [server.members.proof, None]]):
            response = await protocol.knock(server.addresses[0], server.node.peer_id, cbor.encode(request))
            assert cbor.decode(response)[0] == "unavailable"
        with pytest.raises(ConnectionError):
            await stranger.dial(server.addresses[0])
    assert server.get_stats()["door_refused"] == 4


async def test_uses_are_counted_among_joiners_at_once_and_across_a_restart(meshes):
    server = await meshes.found(listen=reusable_address())
    ticket = await server.invite(uses=2)
    await server.stop()
    with pytest.raises(ConnectionError, match="its inviter"):
        await meshes.start(None, join=ticket)
    server = await meshes.start("server")
    ends = await asyncio.gather(*(meshes.start(None, join=ticket, name="w") for _ in range(4)), return_exceptions=True)
    assert sorted(each.name for each in ends if not isinstance(each, InvalidTicket)) == ["w", "w-2"]
    await asyncio.gather(*(each.stop() for each in meshes.started))
    await meshes.start("server")
    with pytest.raises(InvalidTicket, match="used up"):
        await meshes.start("late", join=ticket)


async def test_a_refused_ticket_says_why_and_leaves_the_folder_usable(meshes):
    server, other = await meshes.found(), await meshes.found("other")
    expired, revoked = await server.invite(ttl=1e-6), await server.invite()
    await server.revoke(revoked)
    for cause, ticket in {"expired": expired, "revoked": revoked, "damaged": revoked[:-1]}.items():
        with pytest.raises(InvalidTicket, match=cause):
            await meshes.start("laptop", join=ticket)
    await (await meshes.join(server, "laptop")).stop()
    with pytest.raises(InvalidTicket, match="another mesh"):
        await meshes.start("laptop", join=await other.invite())
    assert (await meshes.start("laptop", join=revoked, create=True)).name == "laptop"


async def test_nobody_takes_a_name_that_is_in_use_promised_or_removed(meshes):
    server = await meshes.found()
    await meshes.join(server, "former")
    former = server.members["former"]
    await server.remove("former")
    assert former.is_removed
    await server.invite("promised")
    for name in ("Server", "promised", "former"):
        assert (await meshes.start(None, join=await server.invite(), name=name)).name == f"{name}-2"
    assert (await meshes.start("anew", join=await server.invite("former"))).name == "former"


async def test_a_fleet_joins_at_a_hub_while_no_admin_is_up(meshes):
    server = await meshes.found()
    await meshes.join(server, "hub", hub=True)
    ticket = await server.invite(uses=None)
    await server.stop()
    worker = await meshes.start("worker", join=ticket, name="server")
    assert worker.name == f"server-{worker.node.peer_id[:12]}"
    await sees(await meshes.start("server"), worker.name)


async def test_a_removal_reaches_the_linked_the_absent_and_the_delegates(meshes):
    server = await meshes.found()
    ticket = await server.invite(uses=5)
    bad, good, away = [await meshes.start(name, join=ticket, name=name) for name in ("bad", "good", "away")]
    good.register_agent("echo", echo)
    await away.stop()
    async with DelegatedMesh(meshes.root / "bad") as command:
        assert await command.call("good:echo", "m", [1]) == await bad.call("good:echo", "m", [1])
        await server.remove("bad")
        await until(lambda: good.node.links.keys().isdisjoint([bad.node.peer_id, command.node.peer_id]))
        for caller in (bad, command):
            with pytest.raises(RpcError):
                await caller.call("good:echo", "m")
    await until(lambda: bad.is_removed)
    with pytest.raises(InvalidTicket, match="revoked"):
        await meshes.start(None, join=ticket)
    await asyncio.gather(server.stop(), bad.stop())
    assert list((await meshes.start("away")).members) == ["away", "good", "server"]
    assert (await meshes.start("bad")).is_removed


async def test_who_may_invite_and_remove(meshes):
    server = await meshes.found()
    admin, _ = await meshes.join(server, "admin", admin=True), await meshes.join(server, "second", admin=True)
    plain = await meshes.join(admin, "plain")
    await sees(admin, "second")
    acts = [plain.invite(), plain.remove("plain"), plain.revoke(await admin.invite()), admin.invite(admin=True)]
    for act in (*acts, admin.remove("second"), admin.remove("server"), server.remove("server")):
        with pytest.raises(NotPermitted):
            await act
    with pytest.raises(UnknownPeer, match="nobody"):
        await admin.remove("nobody")
    await server.remove("admin")
    await until(lambda: list(plain.members) == ["plain", "second", "server"])


async def test_an_admin_without_a_folder_stays_listed_and_can_be_removed_with_its_tickets(meshes):
    server = await meshes.found(hub=True, listen=reusable_address())
    async with Mesh(None, join=await server.invite("admin", admin=True), listen=None) as admin:
        ticket = await admin.invite(uses=None)
    await server.stop()
    server = await meshes.start("server", hub=True)
    assert server.members["admin"].is_admin
    await server.remove("admin", force=True)
    with pytest.raises(InvalidTicket, match="removed"):
        await meshes.start(None, join=ticket)


@pytest.mark.parametrize("listen", ["unix://{}/socket", "ws://127.0.0.1:0", "tls://127.0.0.1:0"])
async def test_a_join_works_over_other_transports(meshes, tmp_path_factory, listen):
    server = await meshes.found(listen=listen.format(tmp_path_factory.mktemp("u")))
    assert (await meshes.join(server, "laptop", listen=None)).members["server"].status == "alive"
