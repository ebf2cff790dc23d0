"""The registry that gateways and agents share by gossip.

Whoever can register an agent gets its jobs. So only nodes with the network key can connect, and only entries that a
trusted key has signed are accepted.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from peercore import Identity, Node
from peercore.registry.bootstrap import load_bootstrap
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.entry_validator import EntrySignatureValidator

identity = Identity.load(os.environ["IDENTITY_FILE"])
trusted_keys = set(os.environ["TRUSTED_KEYS"].split())
if not trusted_keys:
    raise SystemExit("TRUSTED_KEYS is empty, so every key would be accepted")


@asynccontextmanager
async def joined_registry() -> AsyncIterator[DistributedRegistry]:
    network_key = bytes.fromhex(os.environ["NETWORK_KEY"])
    async with (
        Node(identity, os.environ["GOSSIP_ADDRESS"], network_key=network_key) as node,
        DistributedRegistry(
            node.peer_id,
            transport=node,
            bootstrap=load_bootstrap(),
            identity=identity,
            validator=EntrySignatureValidator(trusted_keys),
        ) as registry,
    ):
        yield registry
