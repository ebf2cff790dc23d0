"""A node with gossip, multi-hop and onion routing. As a program it runs until its standard input ends."""

import asyncio
import sys
from contextlib import asynccontextmanager
from types import SimpleNamespace

import peercore
from peercore import Identity, Node
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.multi_hop_router import MultiHopRouter


@asynccontextmanager
async def member():
    async with Node(Identity.create(), onion_relay=True) as node:
        registry = DistributedRegistry(node.peer_id, transport=node, gossip_interval=0.1)
        router = MultiHopRouter(node.peer_id, transport=node)
        router.register_handler("note", lambda payload: None)
        await registry.register_local(node.peer_id, "member", node.addresses[0], [peercore.__version__])
        await registry.start()
        await router.start()
        node.on("echo", lambda message: message.payload)
        node.on("members", lambda message: sorted(each.entity_id for each in registry.get_all_entries()))

        @node.on("try")
        async def try_everything(message):
            return await every_way(node, router, **message.payload)

        try:
            yield SimpleNamespace(node=node, router=router, registry=registry)
        finally:
            await router.stop()
            await registry.stop()


def introduction(node):
    return {"peer_id": node.peer_id, "address": node.addresses[0], "card": node.onion.card}


async def every_way(node, router, members, target, via):
    """Reach `target` directly and, in each way that there is, over `via`. Returns the ways that worked."""
    for each in members:
        if each["peer_id"] != node.peer_id:
            node.add_peer(each["peer_id"], each["address"])
            node.onion.learn(each["card"])
            router.add_route(each["peer_id"], each["peer_id"], 1, [each["peer_id"]], is_direct=True)
    if target is None:
        return []
    payload, large = {"text": "grün", "bytes": b"\0\xff", "numbers": [1, 2.5, None]}, bytes(range(256)) * 8192
    worked = {
        "request": await node.request(target, "echo", payload) == payload,
        "large": await node.request(target, "echo", large) == large,
        "send": await node.send(target, "echo", payload),
        "onion": await node.onion.request(target, "echo", payload, path=[via]) == payload,
    }
    async with node.onion.open_circuit(target, path=[via]) as circuit:
        worked["circuit"] = await circuit.request("echo", payload) == payload
    router.remove_route(target)
    router.add_route(target, via, 2, [via, target])
    worked["multi-hop"] = await (await router.send_message_ex(target, {"type": "note"})).confirmation
    return [way for way, result in worked.items() if result]


async def main():
    async with member() as own:
        print(repr((peercore.__file__, introduction(own.node))), flush=True)
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(main())
