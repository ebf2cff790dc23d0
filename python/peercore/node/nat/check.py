"""Diagnoses the NAT in front of this host, so that the command line can say whether direct links will work.

`observe` and `observe_by_stun` ask several times for the outside address of one local port. `meaning` compares the
results: if they differ, the NAT is symmetric.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections import Counter
from collections.abc import Sequence

from peercore.base import clock, routes
from peercore.base.platform import require_linux
from peercore.base.url import parse_url
from peercore.identity import Identity
from peercore.node.nat.relay_client import IpPort, Observation, RelayClient
from peercore.node.nat.servers import StunServer

NO_NAT = "no NAT: peers can dial this host, unless a firewall is in the way"
ORDINARY = "an ordinary NAT: direct links should work"
SYMMETRIC = "a symmetric NAT: the relay is needed"
UNKNOWN = "a NAT, whose kind shows only if you name a second STUN server"

_TIMEOUT_S = 5.0
_SAMPLES = 3


def meaning(observations: Sequence[Observation]) -> str:
    """Return the diagnosis for several observations of one local port."""
    if all(seen.outside == seen.local for seen in observations):
        return NO_NAT
    if len(observations) == 1:
        return UNKNOWN
    return ORDINARY if len({seen.outside for seen in observations}) == 1 else SYMMETRIC


async def observe(address: str, local: IpPort | None) -> list[Observation]:
    """Connect to a relay several times from one port: a symmetric NAT gives each connection another.

    Raises OSError, TimeoutError, or ValueError for a relay on a Unix socket.
    """
    if not parse_url(address).host:
        raise ValueError(f"{address} is a Unix socket, which has no outside address: expected relay://host:port")
    observations = []
    for _ in range(_SAMPLES):
        with RelayClient() as relay:
            observations.append(await asyncio.wait_for(relay.observe(address, local), _TIMEOUT_S))
            local = observations[0].local
            # A reset frees the pair of ports at once, here and in the NAT.
            relay.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    return observations


async def observe_by_stun(servers: Sequence[StunServer]) -> list[Observation]:
    """Ask each server from one UDP port; two names of one server count once. Raises ConnectionError."""
    require_linux("STUN")
    from peercore.node.nat import stun
    from peercore.transports.quic import Endpoint

    seen: dict[IpPort, Observation] = {}
    server = servers[0]
    endpoint = Endpoint(lambda *_: None, 0, Counter(), listens=False)
    try:
        endpoint.bind((routes.source_toward(str((await stun.resolve(server, "::")).ip)), 0))
        for server in servers:
            to = await stun.resolve(server, endpoint.address[0])
            begun = clock.monotonic()
            outside = await stun.ask(endpoint, to)
            seen[to] = Observation(IpPort.of(endpoint.address), to, outside, clock.monotonic() - begun)
    except OSError as error:
        raise ConnectionError(f"{server}: {error}") from None
    finally:
        endpoint.close()
    return list(seen.values())


async def try_reservation(address: str, identity: Identity) -> None:
    """Get a reservation and give it up. A running node with the same identity keeps its own. Raises Refused."""
    with RelayClient() as relay:
        await asyncio.wait_for(relay.reserve(address, identity, name="check"), _TIMEOUT_S)
