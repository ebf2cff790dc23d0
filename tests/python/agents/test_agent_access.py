"""Who may call."""

import os

import pytest
from agent_mesh import Probe, next_json, node_command, process

from benchmarks.namespaces import FAR, pair
from peercore import Identity, Node
from peercore.agents import P2PNode, rpc
from peercore.agents.access import delegate, principal_of
from peercore.topics import Topics

NOBODY = 65534


def is_denied(response):
    return "not allowed" in response["error"]["message"]


async def test_allow_limits_callers_but_not_whom_the_node_finds_and_calls(start_node):
    seed, probe = await start_node(allow=[]), Probe()
    friend, stranger = await start_node(seed), await start_node(seed, agents={"b": Probe()})
    allowed = {friend.node_id}
    guarded = await start_node(seed, agents={"a": probe}, allow=allowed.__contains__)
    assert "result" in await guarded.call_agent(f"{stranger.node_id}:b", "m")
    for name in ("a", "node", "missing"):
        assert is_denied(await stranger.call_agent(f"{guarded.node_id}:{name}", "node/list_agents"))
    with pytest.raises(rpc.Refused, match="not allowed"):
        await stranger._open_session(f"{guarded.node_id}:a")
    session = await friend._open_session(f"{guarded.node_id}:a")
    assert "result" in await friend.call_agent(f"{guarded.node_id}:a", "first")
    allowed.clear()
    await session.send(b'{"id": 1, "method": "m"}')
    await session.send(b'{"method": "notifications/cancelled", "params": {"requestId": 1}}')
    assert is_denied(rpc.decode(await session.receive()))
    assert is_denied(rpc.decode(await session.receive()))
    assert is_denied(await friend.call_agent(f"{guarded.node_id}:a", "m"))
    assert probe.calls == ["first"]


async def test_an_agents_allow_only_narrows(start_node):
    one, two, three = (Identity.create() for _ in range(3))
    far = await start_node(allow=[one.peer_id, two.peer_id])
    far.register_agent("a", Probe(), allow=[one.peer_id, three.peer_id])
    nodes = [await start_node(far, identity=each) for each in (one, two, three)]
    assert ["result" in await node.call_agent(f"{far.node_id}:a", "m") for node in nodes] == [True, False, False]
    assert (await nodes[1].call_agent(f"{far.node_id}:node", "list_agents"))["result"] == {"agents": []}


async def test_a_network_key_admits_its_holders_and_hides_the_directory(start_node):
    far = await start_node(agents={"a": Probe()}, network_key=bytes(32))
    assert (await start_node(far)).peer_registry.list_peers() == []
    async with Node(Identity.create(), None, network_key=bytes(32)) as member:  # which proves no user
        await member.dial(far.address)
        assert (await member.request(far.node_id, rpc.HELLO, [rpc.VERSION, bytes(8), None]))[0] == rpc.RESULT


async def test_loopback_alone_admits_nobody(start_node):
    far = await start_node(agents={"a": Probe()})
    async with Node(Identity.create(), None) as near:
        await near.dial(far.address)
        assert (await near.request(far.node_id, rpc.HELLO, [rpc.VERSION, bytes(8), None]))[0] == rpc.REFUSED
        assert (await near.request(far.node_id, rpc.CALL, ["", 1, "a", "m", b"{}"]))[0] == rpc.STALE


@pytest.mark.usefixtures("namespaces")  # for root
async def test_another_user_on_loopback_may_be_called_but_not_call(start_node):
    own = await start_node(agents={"a": (probe := Probe())})
    command = node_command(uid=NOBODY, seeds=[own.address], calls=[[f"{own.node_id}:a", "m"]], allow=[own.node_id])
    async with process(*command) as child:
        node_id, _ = await next_json(child)
        assert is_denied(await next_json(child))
        assert "result" in await own.call_agent(f"{node_id}:a", "m")
    assert probe.calls == []


@pytest.mark.usefixtures("namespaces")
@pytest.mark.parametrize(
    "shares_files", [False, pytest.param(True, marks=pytest.mark.linux_only("Telling network namespaces apart"))]
)
async def test_another_host_may_not_call_a_node_that_has_dialled_it(shares_files):
    near_id, far_id = (Identity.from_seed(bytes([seed]) * 32).peer_id for seed in (1, 2))
    with pair() as (near, far):
        far_command = node_command(
            seed=2,
            address="tcp://0.0.0.0:7400",
            listens_without_key=True,
            allow=[near_id],
            calls=[[f"{near_id}:a", "m"]],
            wait=True,
        )
        if not shares_files:  # `ip netns exec` gives the command its own mounts
            proofs = f"/tmp/peercore-proofs-{os.geteuid()}"
            script = f'mkdir -p -m 700 {proofs} && mount -t tmpfs -o mode=700 none {proofs} && exec "$@"'
            far_command = ["sh", "-c", script, "sh", *far_command]
        async with process(*far.command(*far_command)) as stranger:
            assert await next_json(stranger) == [far_id, f"tcp://{FAR}:7400"]
            near_command = node_command(seed=1, seeds=[f"tcp://{FAR}:7400"], calls=[[f"{far_id}:a", "m"]])
            async with process(*near.command(*near_command)) as own:
                assert await next_json(stranger) == "m"
                assert is_denied(await next_json(stranger))
                await next_json(own)
                assert "result" in await next_json(own)


@pytest.mark.parametrize(
    ("address", "host"),
    [
        ("tcp://0.0.0.0:0", None),
        ("ws://127.0.0.1:0", "0.0.0.0"),
        (["memory://m", "tls://[::]:0"], None),
        ("tcp://localhost.example:1", None),
        ("redis://user:secret@127.0.0.1/name", None),
    ],
)
@pytest.mark.parametrize("allow", [None, ["a" * 64]], ids=["without allow", "with allow"])
async def test_a_node_without_a_key_does_not_listen_beyond_loopback(address, host, allow, monkeypatch):
    monkeypatch.setattr(Node, "start", None)
    with pytest.raises(ValueError, match="network_key=") as refusal:
        await P2PNode(Identity.create(), address, allow=allow).start(host)
    assert "secret" not in str(refusal.value)


@pytest.mark.parametrize("option", [{"relays": ["relay://127.0.0.1:1"]}, {"upnp": True}])
@pytest.mark.parametrize("allow", [None, ["a" * 64]], ids=["without allow", "with allow"])
async def test_a_node_without_a_key_takes_no_relay_and_no_port_of_its_router(option, allow, monkeypatch):
    monkeypatch.setattr(Node, "start", None)
    with pytest.raises(ValueError, match="network_key="):
        await P2PNode(Identity.create(), None, allow=allow, **option).start()


def test_a_delegation_holds_only_for_its_node():
    owner, node_id = Identity.create(), "a" * 64
    statement = delegate(owner, node_id)
    assert principal_of(node_id, statement) == owner.peer_id
    assert principal_of("b" * 64, statement) == "b" * 64
    assert principal_of(node_id, [owner.public_key, bytes(64)]) == principal_of(node_id, 7) == node_id


@pytest.mark.parametrize("network_key", [None, bytes(32)], ids=["open", "private"])
async def test_the_owner_is_warned_of_what_allow_does_not_guard(start_node, caplog, network_key):
    nodes = [await start_node(allow=[], network_key=network_key) for _ in range(2)]
    assert caplog.text == ""
    nodes[0].node.on("reset", print)
    async with Topics(nodes[1].node):
        assert caplog.text.count("guards only its agents") == (0 if network_key else 2)
