"""Assembles the components with which a node hosts and calls agents.

`P2PNode` and `Mesh` name their targets differently, but both resolve them to a peer id and an agent's name, and then
use `Agents`. It routes local calls to `Server` and remote ones to `Client`. It also watches the membership, and ends
the calls to and from a node that is gone.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import Any

from peercore.agents import rpc
from peercore.agents.balancer import Balancer
from peercore.agents.client import Client
from peercore.agents.directory import Directory, wait_until
from peercore.agents.host import START_WAIT_S, Host
from peercore.agents.items import Reader
from peercore.agents.outliers import Provider
from peercore.agents.server import Server
from peercore.agents.stream import MAX_FRAME_BYTES, Stream
from peercore.base import clock
from peercore.members import Entry, Members
from peercore.node.node import Node
from peercore.node.ordered import OrderedStream
from peercore.node.protocol import Protocol

NODE_DEFAULTS = {"give_up_after": 10.0, "max_handlers": 1 << 30}  # calls are limited for each peer instead


class Agents(Protocol):
    """Owns a node's server, client, directory, balancer and host.

    The constructor attaches all protocols to the node except `host`. The owner attaches that one, because the agents
    start with it.

    Parameters
    ----------
    allow, give_up_after
        As in `Server`.
    name_of
        Returns what errors and URLs call the node with a peer id.
    on_fault
        Gets the id of a node that has lost a call or sent invalid data.
    """

    def __init__(
        self,
        node: Node,
        allow: Callable[[str], bool] | None,
        give_up_after: float,
        name_of: Callable[[str], str] = str,
        on_fault: Callable[[str], object] = lambda peer_id: None,
    ) -> None:
        super().__init__(node)
        self.members = Members.of(node)
        self.server = Server(node, allow, give_up_after, name_of)
        self.client = Client(node, name_of, on_fault, self._has_successor)
        self.client.frames = self._make_frame_stream(rpc.UP, self.server)
        self.server.frames = self._make_frame_stream(rpc.DOWN, self.client)
        self.directory = Directory(node, on_fault)
        self.host = Host(self.server, self.directory)
        self.balancer = Balancer(self.client.responds, self.client.loads, name_of)
        self.encode = rpc.BodyEncoder().encode
        """The encoder to pass to `rpc.encode_params`."""
        self.calls_made = 0
        self.calls_made_failed = 0
        self._own_id = node.peer_id
        self._give_up_after = give_up_after
        self.members.watch(self._on_member)
        for protocol in (self.server, self.client, self.directory, self):
            protocol.attach()

    def _make_frame_stream(self, message_type: str, end: Server | Client) -> OrderedStream:
        return OrderedStream(self, message_type, end.on_frame, max_bytes=MAX_FRAME_BYTES, accepts_large=end.has_session)

    def call(
        self,
        node_id: str,
        name: str,
        method: str,
        body: bytes,
        trace: str | None = None,
        reader: Reader | None = None,
        by_capability: bool = False,
    ) -> Awaitable[Any]:
        """As `Client.call`, but also for this node's own agents."""
        if node_id == self._own_id:
            return self._call_local(name, method, body, trace, reader)
        return self.client.call(node_id, name, method, body, trace, reader, by_capability)

    async def _call_local(self, name: str, method: str, body: bytes, trace: str | None, reader: Reader | None) -> Any:
        self.balancer.add_load(self._own_id, 1)
        try:
            return await self.server.call(name, method, body, trace, reader)
        finally:
            self.balancer.add_load(self._own_id, -1)

    async def open(self, node_id: str, name: str) -> Stream:
        """Return a session with an agent. Raises RpcError."""
        if node_id == self._own_id:
            return await self.server.open(name)
        try:
            return await self.client.open(node_id, name)
        except rpc.Stopping:
            if not await self._has_successor(node_id, name):
                raise
        return await self.client.open(node_id, name)

    async def _has_successor(self, node_id: str, name: str) -> bool:
        """Wait for a stopping node's link to close, and return whether a newer process offers the agent."""

        def is_offered() -> bool:
            return name in self.directory.offers.get(node_id, ())

        await wait_until(lambda: not is_offered() or not self.client.is_stopping(node_id), self._give_up_after)
        self.client.check()
        return is_offered()

    async def wait_for_news(self, condition: Callable[[], object]) -> None:
        """Wait for membership updates to make a condition true. A timeout raises no error.

        The wait is short, unless this node is still joining or an agent of any node is still starting.
        """

        def is_over() -> object:
            return self.client.has_given_up() or condition()

        def is_settled() -> object:
            return is_over() or not (self.members.is_joining or self.directory.starting)

        end = clock.monotonic() + START_WAIT_S
        await wait_until(is_settled, START_WAIT_S)
        await wait_until(is_over)
        await wait_until(is_settled, end - clock.monotonic())  # an update may have announced a starting agent

    async def find_others(self, resolve: Callable[[], list[Provider]], refused: Collection[Provider]) -> list[Provider]:
        """Resolve a capability again, and return the providers that have not refused the call.

        A call may have waited for a slot for so long that a deployment has replaced all providers.
        """
        providers = resolve()
        if not providers and self.running:
            await self.wait_for_news(resolve)
            providers = resolve()
        return [each for each in providers if each not in refused]

    def end_work(self, node_id: str) -> None:
        """End the calls and sessions with a node, in both directions."""
        self.client.on_gone(node_id)
        self.server.drop(node_id)

    def set_refusal(self, reason: str | None) -> None:
        """End all calls, sessions and waits, and refuse new ones for this reason. None lifts the refusal."""
        self.client.refusal = self.server.refusal = reason
        if reason:
            self.client.end_all()
            self.server.drop_all(reason)

    def get_stats(self) -> dict[str, int]:
        """As `P2PNode.get_stats`, without `peers`."""
        agents = list(self.server.agents.values())  # metrics read from another thread
        return {
            "agents": len(self.host.names()),
            "calls_running": sum(len(agent.work) for agent in agents),
            "sessions": sum(len(agent.sessions) for agent in agents),
            "calls_made": self.calls_made,
            "calls_made_failed": self.calls_made_failed,
            **self.server.counts,
        }

    def on_start(self) -> None:
        """Forget the frames of an earlier run."""
        self.client.frames.clear()
        self.server.frames.clear()

    def on_link(self, peer_id: str, up: bool) -> None:
        """Let the balancer use a reconnected node again, or end the calls of a node that is gone."""
        if up:
            self.balancer.trust(peer_id)
        elif (entry := self.members.get(peer_id)) and entry.is_gone:
            self._end_soon(entry)

    def _on_member(self, entry: Entry) -> None:
        self.client.on_member(entry)
        if not entry.is_living:
            self.balancer.outliers.forget(entry.peer_id)
        if entry.status == "alive":
            self.balancer.trust(entry.peer_id)
        elif entry.is_gone and entry.is_refusing:
            self._end_if_gone(entry)  # now, since the entry may be about to show the next run
        elif entry.is_gone:
            self._end_soon(entry)

    def _end_soon(self, entry: Entry) -> None:
        if self.running:
            # Deferred, so that callers first get the responses that have just arrived.
            self.call_later(0, lambda: self._end_if_gone(entry))

    def _end_if_gone(self, entry: Entry) -> None:
        # While the link is open, responses may still follow a node's announcement that it is leaving.
        if entry.is_gone and entry.peer_id not in self.node.links:
            self.end_work(entry.peer_id)
