"""peercore.Relay: carries links between nodes that cannot reach each other."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from types import TracebackType
from typing import TypeVar

from peercore import _core
from peercore.node.arguments import read_addresses

_Self = TypeVar("_Self", bound="Relay")


class Relay:
    """Passes on what two nodes say to each other, encrypted as it is, on a native thread without Python.

    A node reaches a peer over it when it is told the relay's address as the peer's:
    ``node.add_peer(peer_id, relay.addresses[0])``. The link is between the two nodes: the relay cannot read it, change
    it unnoticed, or answer in the peer's place. It does see who talks to whom, when, and how much.

    listen: an address or several, ``tcp://host:port`` or ``unix:///path``. peers: peer id -> address where its node
    listens, or that of another relay (``relay://…``) which reaches it; nobody else can be reached. max_passages: links
    at a time. max_idle_time: seconds without a byte after which one is ended; nodes ask for a sign of life more often.
    request_timeout: seconds for a caller to say whom it wants, and again to reach that peer.

    Runs from its making until `close`; use ``with``. Belongs to no event loop; any thread may call it. Raises
    ValueError for a bad address, peer id or limit, PeerConnectError when an address cannot be listened on.
    """

    def __init__(
        self,
        listen: str | Iterable[str] = "tcp://127.0.0.1:0",
        peers: Mapping[str, str] | None = None,
        *,
        max_passages: int = 10_000,
        max_idle_time: float = 600.0,
        request_timeout: float = 10.0,
    ) -> None:
        self._core = _core.Relay(max_passages, max_idle_time, request_timeout)
        try:
            for peer_id, address in (peers or {}).items():
                self.add_peer(peer_id, address)
            self._addresses = [self._core.listen(each) for each in read_addresses(listen)]
        except BaseException:
            self._core.close()
            raise

    @property
    def addresses(self) -> list[str]:
        """What nodes are told in place of a peer's own address: ``relay://host:port``, with the port it was given."""
        return list(self._addresses)

    def add_peer(self, peer_id: str, address: str) -> None:
        """Reach a peer at this address from now on."""
        self._core.set_peer(peer_id, address.strip())

    def remove_peer(self, peer_id: str) -> None:
        """Reach the peer no more. Links that there are go on."""
        self._core.forget_peer(peer_id)

    def get_stats(self) -> dict[str, int]:
        """Return what there is (`passages`) and counts since the start.

        accepted: callers. opened: passages. refused: callers that asked for nothing, for a peer that is not known, or
        too many. unreachable: peers that did not answer. bytes: that were passed on.
        """
        return self._core.stats()

    def close(self) -> None:
        """Cut every link that goes over it. The nodes dial again and lose nothing."""
        self._core.close()

    def __enter__(self: _Self) -> _Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
