"""The peers that a node knows, and the view of them that `Node.peers` returns.

Peers are recorded in three places: `PeerTable.added` has the link addresses that the application gave, `HttpPeers` has
the URLs, and the running core also knows the peers that dialled in. `PeerTable` keeps them consistent and merges them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from peercore import _core
from peercore.base.options import check_text
from peercore.base.url import HTTP_SCHEMES, scheme_of
from peercore.node.arguments import as_list, read_addresses
from peercore.node.connector import Connector
from peercore.node.handlers import Handlers
from peercore.node.http_peers import HttpPeers
from peercore.node.runtime import Runtime
from peercore.transports.addresses import public_form


class PeerTable:
    """Keeps the application's peers across restarts. Each has either addresses for links or one URL."""

    def __init__(self, runtime: Runtime, connector: Connector, http: HttpPeers, handlers: Handlers) -> None:
        self._runtime = runtime
        self._connector = connector
        self._http = http
        self._handlers = handlers
        self.added: dict[str, list[str]] = {}  # peer id -> addresses for links

    def add(self, peer_id: str, address: str | Iterable[str]) -> None:
        """Do the work of `Node.add_peer`."""
        given = as_list(address)
        # If any item is not a string, pass the whole argument, so that `check_text` raises TypeError for it.
        check_text(peer_id=peer_id, address="" if all(isinstance(each, str) for each in given) else address)
        addresses = read_addresses(given)
        if not addresses:
            raise ValueError(f"the peer {peer_id} needs at least one address; remove_peer forgets them all")
        if any(scheme_of(each) in HTTP_SCHEMES for each in addresses):
            if len(addresses) > 1:
                raise ValueError(f"an http:// address must be the only one of the peer {peer_id}")
            self._http.add(peer_id, addresses[0])
            self.added.pop(peer_id, None)
        elif peer_id != self._connector.host.peer_id:
            addresses = self._connector.check_all(addresses)
            _core.Node.check_peer_id(peer_id)
            self._http.peers.pop(peer_id, None)
            if self._runtime.core is not None:
                self._runtime.core.add_peer(peer_id, addresses)
            self.added[peer_id] = addresses

    def remove(self, peer_id: str) -> None:
        """Do the work of `Node.remove_peer`."""
        self.added.pop(peer_id, None)
        self._connector.forget(peer_id)
        self._http.peers.pop(peer_id, None)
        # The core returns True if `allow` now rejects the peer.
        if self._runtime.core is not None and self._runtime.core.remove_peer(peer_id):
            self._handlers.drop_from(peer_id)

    def addresses(self) -> dict[str, str]:
        """Return peer id -> address or URL, also for the peers that only the core knows."""
        core = self._runtime.core
        by_link = core.peers() if core is not None else {peer_id: each[0] for peer_id, each in self.added.items()}
        by_http = {peer_id: peer.url for peer_id, peer in self._http.peers.items()}
        return by_http | by_link if by_http else by_link

    def __contains__(self, peer_id: object) -> bool:
        core = self._runtime.core
        if core is None or not isinstance(peer_id, str):
            return peer_id in self.addresses()
        return core.knows(peer_id) or peer_id in self._http.peers


class Peers(Mapping[str, str]):
    """A live view of the known peers: peer id -> address, "" for those that only dialled this node."""

    def __init__(self, table: PeerTable) -> None:
        self._table = table

    def __getitem__(self, peer_id: str) -> str:
        known = self._table.addresses()
        if peer_id not in known and peer_id in self:  # without a link for the moment
            return ""
        return _shown(known[peer_id])

    def __contains__(self, peer_id: object) -> bool:
        return peer_id in self._table

    def __iter__(self) -> Iterator[str]:
        return iter(self._table.addresses())

    def __len__(self) -> int:
        return len(self._table.addresses())

    def __repr__(self) -> str:
        shown = {peer_id: _shown(address) for peer_id, address in self._table.addresses().items()}
        return f"<Peers {shown}>"


def _shown(address: str) -> str:
    """Return an address without its password. HTTP peers' URLs are stored with theirs."""
    return public_form(address) if "@" in address else address
