"""A node joins a registry that is larger than its queues. Every round sends the entries in the same order."""

import pytest
from registry_nodes import make
from waiting import until

from peercore import Identity, Node
from peercore.services.entry_validator import EntrySignatureValidator

pytestmark = pytest.mark.integration


async def test_one_round_over_a_link_brings_all_entries():
    address = "tcp://127.0.0.1:0"
    async with Node(Identity.create(), address) as seed, Node(Identity.create(), address) as newcomer:
        newcomer.add_peer(seed.peer_id, seed.addresses[0])
        async with make(seed.peer_id, transport=seed) as full, make(newcomer.peer_id, transport=newcomer) as empty:
            for number in range(25_000):
                await full.register_local(str(number), "Agent", "http://agent", [])
            await empty._do_gossip_round()
            await until(lambda: len(empty._entries) == 25_000)


async def test_each_round_brings_more_signed_entries():
    full = make("full", identity=Identity.create())
    empty = make("empty", validator=EntrySignatureValidator(), max_message_entries=1000)
    full.add_gossip_callback(lambda _, message: empty.on_gossip("full", message))
    empty.add_gossip_callback(lambda _, message: full.on_gossip("empty", message))
    for number in range(6000):
        await full.register_local(str(number), "Agent", "http://agent", [])
    for known in (2000, 4000, 6000):
        await empty._do_gossip_round()
        await empty.stop(timeout=60)  # waits for the signature checks
        assert len(empty._entries) == known
