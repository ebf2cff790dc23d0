import asyncio

import pytest
from v12_dht import OldNode

from peercore.services import kademlia_dht
from peercore.services.dht_node import DHTNode


class Network:
    """Starts nodes on loopback, each with the first as its seed."""

    def __init__(self):
        self.started, self.ports = [], []

    async def node(self, node_id=None, port=0, seeds=None):
        seeds = [{"host": "127.0.0.1", "port": each} for each in (self.ports[:1] if seeds is None else seeds)]
        node = DHTNode("127.0.0.1", port, node_id, seeds)
        await node.start()
        return self._keep(node, node.port)

    async def nodes(self, count):
        return [await self.node() for _ in range(count)]

    async def old(self, kind=OldNode, **options):
        node = kind(**options)
        await node.start()
        if self.ports:
            await node.join(self.ports[0])
        return self._keep(node, node.port)

    async def registry(self, name, keypair=None, **options):
        seeds = [("127.0.0.1", port) for port in self.ports[:1]]
        registry = kademlia_dht.DHTRegistry(name, keypair, 0, seeds, data_dir=name, **options)
        assert await registry.start()
        return self._keep(registry, registry._dht_node.port)

    def _keep(self, started, port):
        self.started.append(started)
        self.ports.append(port)
        return started

    @staticmethod
    async def until(condition):
        for _ in range(6000):
            if condition():
                return
            await asyncio.sleep(0.005)
        pytest.fail("the condition was not met")


@pytest.fixture
async def network(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(kademlia_dht, "DHTNode", lambda host, *others: DHTNode("127.0.0.1", *others))
    made = Network()
    yield made
    for each in reversed(made.started):
        await each.stop()
