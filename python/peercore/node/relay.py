"""peercore.Relay: carries links between nodes that cannot reach each other."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Any, TypeVar

from peercore import _core
from peercore.base import life_cycle
from peercore.base.monitored import monitored
from peercore.base.options import read_count, read_number
from peercore.node.arguments import read_addresses

_Self = TypeVar("_Self", bound="Relay")


def _read_allow(allow: Any) -> list[str]:
    if allow is None:
        return []
    given = list(allow) if isinstance(allow, Iterable) and not isinstance(allow, str) else [allow]
    for each in given:
        if not isinstance(each, str):
            raise TypeError(f"a relay's allow must be peer ids as str, not {type(each).__name__}")
    return given


@monitored
class Relay:
    """Forwards the encrypted link between two nodes, on a native thread without Python.

    A node uses it when given the relay's address as the peer's: ``node.add_peer(peer_id, relay.addresses[0])``. The
    relay cannot read or change the link, or impersonate a peer. It does see who talks to whom, when, and how much.
    It runs until `close`; use ``with``. Thread-safe, and tied to no event loop.

    Parameters
    ----------
    listen
        One address or several: ``tcp://host:port`` or ``unix:///path``.
    peers
        Peer id -> its address, or that of another relay (``relay://…``). The relay dials these.
    allow
        Ids of the peers that may hold a reservation, by ``Node(relays=…)``. No others than these and `peers` can be
        reached.
    max_passages, max_passages_per_peer
        Links at a time: in all, and to one peer with a reservation.
    max_passage_rate
        New links a second from one IP address to peers with reservations.
    max_bytes_per_second
        For each direction of each link. None: no limit.
    max_idle_time, request_timeout
        Seconds: until a silent link is closed; for a caller to name its peer, and again to reach that peer.

    Raises
    ------
    ValueError, PeerConnectError
        A bad address, peer id or limit; an address that cannot be listened on.
    """

    def __init__(
        self,
        listen: str | Iterable[str] = "tcp://127.0.0.1:0",
        peers: Mapping[str, str] | None = None,
        *,
        allow: Iterable[str] | None = None,
        max_passages: int = 10_000,
        max_passages_per_peer: int = 2_000,
        max_passage_rate: float = 100.0,
        max_bytes_per_second: float | None = None,
        max_idle_time: float = 600.0,
        request_timeout: float = 10.0,
    ) -> None:
        allowed = _read_allow(allow)
        self._core = _core.Relay(
            max_passages,
            max_idle_time,
            request_timeout,
            read_count("max_passages_per_peer", max_passages_per_peer),
            read_number("max_passage_rate", max_passage_rate, 0.001),
            math.inf if max_bytes_per_second is None else read_number("max_bytes_per_second", max_bytes_per_second, 1),
        )
        try:
            for peer_id in allowed:
                self._core.allow(peer_id)
            for peer_id, address in (peers or {}).items():
                self.add_peer(peer_id, address)
            self._addresses = [self._core.listen(each) for each in read_addresses(listen)]
        except BaseException:
            self._core.close()
            raise

    @property
    def addresses(self) -> list[str]:
        """What nodes use in place of a peer's own address: ``relay://host:port``, with the actual port."""
        return list(self._addresses)

    def add_peer(self, peer_id: str, address: str) -> None:
        """Reach a peer at this address from now on."""
        self._core.set_peer(peer_id, address.strip())

    def remove_peer(self, peer_id: str) -> None:
        """Forget a peer's address. Open links stay."""
        self._core.forget_peer(peer_id)

    def get_stats(self) -> dict[str, int]:
        """Return the number of open links (`passages`) and of peers with `reservations`, and counters since the start.

        accepted: connections. opened: passages. refused: callers that asked for nothing, for a peer that is not known,
        or too many; and reservations. unreachable: peers that did not respond. bytes: forwarded.
        """
        return self._core.stats()

    def close(self) -> None:
        """Cut every link that goes over it. The nodes dial again and lose nothing."""
        self._core.close()

    async def start(self) -> None:
        """Do nothing but check that it is open: a relay runs from its creation. Raises RuntimeError once closed."""
        self._core.stats()

    async def stop(self) -> None:
        """As `close`."""
        self.close()

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    def __enter__(self: _Self) -> _Self:
        return self

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        self.close()
