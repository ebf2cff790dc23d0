"""Hosting agents and calling them, by peer id: what `P2PNode` and `Mesh` share."""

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
    """The parts that agents need on a node. Making it attaches all but `host`, with which the agents start.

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
        self.client.frames = self._frames(rpc.UP, self.server)
        self.server.frames = self._frames(rpc.DOWN, self.client)
        self.directory = Directory(node, on_fault)
        self.host = Host(self.server, self.directory)
        self.balancer = Balancer(self.client.responds, self.client.loads, name_of)
        self.encode = rpc.BodyEncoder().encode
        """For `rpc.encode_params`."""
        self.calls_made = self.calls_made_failed = 0
        self._own_id = node.peer_id
        self._give_up_after = give_up_after
        self.members.watch(self._on_member)
        for protocol in (self.server, self.client, self.directory, self):
            protocol.attach()

    def _frames(self, message_type: str, end: Server | Client) -> OrderedStream:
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
            return self._call_own(name, method, body, trace, reader)
        return self.client.call(node_id, name, method, body, trace, reader, by_capability)

    async def _call_own(self, name: str, method: str, body: bytes, trace: str | None, reader: Reader | None) -> Any:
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
        """Wait until a stopping node's link has ended. Its agent stays listed only if a newer process offers it."""

        def is_offered() -> bool:
            return name in self.directory.offers.get(node_id, ())

        await wait_until(lambda: not is_offered() or not self.client.is_stopping(node_id), self._give_up_after)
        self.client.check()
        return is_offered()

    async def wait_for_news(self, condition: Callable[[], object]) -> None:
        """Wait briefly for a condition, and for longer while this node joins or an agent of any node starts."""

        def is_over() -> object:
            return self.client.has_given_up() or condition()

        def is_settled() -> object:
            return is_over() or not (self.members.is_joining or self.directory.starting)

        end = clock.monotonic() + START_WAIT_S
        await wait_until(is_settled, START_WAIT_S)
        await wait_until(is_over)
        await wait_until(is_settled, end - clock.monotonic())  # the news may have been that an agent starts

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
        """Give a node that is back its turn again, and end the work of one that is gone."""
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
            self.call_later(0, lambda: self._end_if_gone(entry))  # after the callers whose responses have just arrived

    def _end_if_gone(self, entry: Entry) -> None:
        if entry.is_gone and entry.peer_id not in self.node.links:  # responses may follow a node's farewell
            self.end_work(entry.peer_id)
