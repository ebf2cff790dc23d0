"""peercore.Relay: carries links between nodes that cannot reach each other.

The server is implemented in C++. This wrapper validates the options and manages its lifetime. The nodes' side is in
`nat/`. In options and statistics, a "passage" is one forwarded link.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Any, Self

from peercore import _core
from peercore.base import life_cycle
from peercore.base.monitored import monitored
from peercore.base.options import read_count, read_number
from peercore.node.arguments import as_list, read_addresses


def _read_allow(allow: Any) -> list[str]:
    given = [] if allow is None else as_list(allow)
    for each in given:
        if not isinstance(each, str):
            raise TypeError(f"a relay's allow must be peer ids as str, not {type(each).__name__}")
    return given


@monitored
class Relay:
    """A server that forwards the encrypted link between two nodes which cannot dial each other.

    A node uses the relay when you give it the relay's address as a peer's address, as in
    ``node.add_peer(peer_id, relay.addresses[0])``. The relay cannot read or change the link, or impersonate a peer. It
    does see who talks to whom, when, and how much.

    The relay runs from its creation until `close`. Use it with ``with`` or ``async with``. It works on a native thread,
    needs no event loop, and is thread-safe.

    Parameters
    ----------
    listen
        The address or addresses to listen on, as ``tcp://host:port`` or ``unix:///path``.
    peers
        A mapping from peer ids to the addresses at which the relay dials those peers. An address may also be the
        ``relay://`` address of another relay.
    allow
        The ids of the peers that may hold a reservation. A reservation is a connection that a node with ``relays=``
        keeps open to the relay. The relay reaches only the peers in `allow` and in `peers`.
    max_passages
        How many links the relay forwards at a time.
    max_passages_per_peer
        How many links the relay forwards at a time to one peer with a reservation.
    max_passage_rate
        How many new links a second one IP address may open to peers with reservations.
    max_bytes_per_second
        The limit for each direction of each link. None sets no limit.
    max_idle_time
        The seconds after which the relay closes a silent link.
    request_timeout
        The seconds that a caller has to name the peer that it wants. The relay then has the same time to reach that
        peer.

    Raises
    ------
    ValueError
        An address, a peer id or a limit is invalid.
    PeerConnectError
        The relay cannot listen on an address.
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
        """The relay's addresses with their real ports, such as ``relay://host:port``.

        A node uses such an address in place of a peer's own address.
        """
        return list(self._addresses)

    def add_peer(self, peer_id: str, address: str) -> None:
        """Set the address at which the relay dials a peer, in place of an earlier address."""
        self._core.set_peer(peer_id, address.strip())

    def remove_peer(self, peer_id: str) -> None:
        """Forget a peer's address. Open links stay."""
        self._core.forget_peer(peer_id)

    def get_stats(self) -> dict[str, int]:
        """Return the relay's gauges, and its counters since the start.

        ``passages`` is the number of open links, and ``reservations`` is the number of peers that hold a reservation.

        ``accepted`` counts the incoming connections, ``opened`` the forwarded links, and ``bytes`` the forwarded bytes.
        ``unreachable`` counts the attempts in which the wanted peer did not respond. ``refused`` counts the refused
        reservations, and the callers that named no peer, named an unknown peer, or exceeded a limit.
        """
        return self._core.stats()

    def close(self) -> None:
        """Stop the relay, and cut every link that goes over it.

        The nodes redial. They lose no message if they reach each other again within their ``give_up_after``.
        """
        self._core.close()

    async def start(self) -> None:
        """Check that the relay is open, and raise RuntimeError if it is closed. A relay runs from its creation."""
        self._core.stats()

    async def stop(self) -> None:
        """Stop the relay, as `close` does."""
        self.close()

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        self.close()
