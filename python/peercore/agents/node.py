"""`P2PNode`, the public API for hosting and calling agents without a `Mesh`.

Nodes find each other through seed addresses, and are addressed by peer id. This class validates the options, parses
targets, and wraps results and errors in JSON-RPC responses. `Agents` (core.py) does the rest.
"""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
from collections.abc import Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import TYPE_CHECKING, Any

from peercore.agents import rpc
from peercore.agents.access import caller, logger, permits
from peercore.agents.addresses import is_local, public_address, with_host
from peercore.agents.agent import FunctionAgent
from peercore.agents.core import NODE_DEFAULTS, Agents
from peercore.agents.host import NODE
from peercore.agents.outliers import operation_of
from peercore.agents.records import Peer
from peercore.agents.rpc import Refused, RpcError
from peercore.agents.seeds import list_seeds, read_seeds
from peercore.agents.stream import Stream
from peercore.base import life_cycle
from peercore.base.monitored import monitored
from peercore.base.options import read_flag, read_interval
from peercore.identity import Identity
from peercore.members import Members
from peercore.node.arguments import read_addresses
from peercore.node.connector import Allow, read_allow
from peercore.node.node import Node
from peercore.node.protocol import Protocol
from peercore.transports.addresses import advertised, public_form

if TYPE_CHECKING:
    from a2a.client import ClientConfig, ClientFactory
    from a2a.types import AgentCard


_JOIN_WAIT_S = 3.0


@monitored
class P2PNode:
    """Offers agents to other nodes, and calls theirs, without the names and tickets of a `Mesh`.

    Use it with ``async with``, or call `start` and `stop`. docs/advanced/p2p_node.md shows how to use it.

    Parameters
    ----------
    identity
        The node's key pair. Its peer id is the attribute ``node_id``.
    address
        Where the node listens, in the form of a `Node`'s ``listen``. With None, the node only dials.
    bootstrap_nodes
        The seeds, which are the addresses of other P2PNodes. To check a seed's id too, give it as a `Peer`, as
        ``PEER_ID=ADDRESS`` or as ``PEER_ID@ADDRESS``. A seed that is offline is logged and retried.
    enable_encryption
        It must be True, since links are always encrypted.
    allow
        The peer ids that may call this node's agents, or a function of the peer id that is asked for each call. By
        default, every node with the ``network_key`` may call. Without a key, only this user's processes on this host
        may call. This rule guards no other handler or protocol.
    **options
        Further options for the `Node`. ``give_up_after`` is how long a call survives the loss of its link, and defaults
        to 10 s here. ``network_key`` is required if other machines can reach the node.

    Attributes
    ----------
    node
        The `Node`, on which you can run further protocols.
    peer_registry
        The known peers. It has the methods ``list_peers()`` and ``get_peer(node_id)``.
    """

    def __init__(
        self,
        identity: Identity,
        address: str | Iterable[str] | None = "tcp://127.0.0.1:0",
        bootstrap_nodes: Iterable[str | Peer] | None = None,
        enable_encryption: bool = True,
        *,
        allow: Allow = None,
        **options: Any,
    ) -> None:
        if not read_flag("enable_encryption", enable_encryption):
            raise ValueError("enable_encryption=False is not supported: links are always encrypted")

        options = NODE_DEFAULTS | options
        self._addresses = [] if address is None else read_addresses(address)
        self._public: str | None = None  # the given address, if the node binds elsewhere
        self.node = Node(identity, self._addresses, **options)
        self.node_id = identity.peer_id
        self._seeds = list_seeds(bootstrap_nodes)
        self._joins: list[asyncio.Future[bool]] = []  # the first attempt at each seed
        # These options make a node reachable from other machines even if it listens only on loopback.
        self._exposing_options = [f"{name}=" for name in ("relays", "upnp") if options.get(name)]

        self._core = Agents(self.node, read_allow(allow), read_interval("give_up_after", options["give_up_after"]))
        self._members = self._core.members
        self.peer_registry = self._core.directory
        self._members.own_addresses = self._advertised
        self._agents = self._core.server.agents
        self._agents[NODE] = FunctionAgent(NODE, self._describe)
        self._core.host.attach()
        self._ids = itertools.count(1)
        if allow is not None and self.node.network_key is None:
            _UnguardedWarning(self.node).attach()

    # -- lifecycle

    async def start(self, host: str | None = None, port: int | None = None) -> None:
        """Listen, start the agents, and join the other nodes through the seeds.

        The call waits at most three seconds for the seeds.

        Parameters
        ----------
        host, port
            The host and the port to bind to, in place of those in the node's first ``address``.

        Raises
        ------
        ValueError
            An address or a seed is invalid. Or other machines could reach the node, and it has no ``network_key``.
        OSError, ImportError
            `Node.start` has failed.
        RuntimeError
            The node is already running.
        """
        if self._core.running and not self._core.has_outlived_its_loop:
            raise RuntimeError("this node has been started already")

        listen = list(self._addresses)
        if host is not None or port is not None:
            listen[:1] = [with_host(listen[0] if listen else "tcp://127.0.0.1:0", host, port)]

        exposed = [public_form(address) for address in listen if not is_local(address)] + self._exposing_options
        # `allow` is not enough: a stranger could still join, and receive calls by offering their capability.
        if exposed and self.node.network_key is None:
            raise ValueError(
                f"other machines could reach this node through {exposed[0]}, and join its network: "
                "give all nodes the same network_key="
            )

        seeds = read_seeds(self._seeds)
        self._core.set_listen(listen)
        self._public = None
        await self.node.start()
        try:
            if self._addresses and listen[0] != self._addresses[0]:
                self._public = public_address(self._addresses[0], listen[0], self.node.addresses[0])
                self._members.announce()
            # The node skips its own address, so that all nodes can be given the same list of seeds.
            await self._join([seed for seed in seeds if seed.address not in self._advertised()])
        except BaseException:
            await self.stop()
            raise

    async def _join(self, seeds: list[Peer]) -> None:
        """Add the seeds, and wait briefly for the first attempt at each. Retries continue in the background."""
        self._joins = [self._members.add_seed(seed.address, seed.node_id or None) for seed in seeds]
        if seeds:
            await asyncio.wait(self._joins, timeout=_JOIN_WAIT_S)
        for seed, join in zip(seeds, self._joins, strict=True):
            if join.done():
                join.result()
            else:
                logger.warning("The seed %s has not responded within %g s", public_form(seed.address), _JOIN_WAIT_S)

    async def stop(self) -> None:
        """Withdraw the agents, end the processes of stdio servers, and stop the node.

        Running calls get two seconds to finish. You can call this method at any time.
        """
        try:
            await self._core.host.close()
        finally:
            await self.node.stop()

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    @property
    def address(self) -> str | None:
        """The address at which others reach this node, or None if the node does not listen.

        While the node runs, the address has the port that the system chose.
        """
        return next(iter(self._advertised() or map(public_form, self._addresses)), None)

    def _advertised(self) -> list[str]:
        public = [self._public] if self._public and self._core.running else []
        return list(dict.fromkeys(public + advertised(self.node.addresses)))

    def get_stats(self) -> dict[str, int]:
        """Return the gauges ``agents``, ``peers``, ``calls_running`` and ``sessions``, and the counters of calls.

        Each finished call to this node's agents counts in one of ``calls_succeeded``, ``calls_failed``,
        ``calls_refused`` and ``calls_cancelled``. ``calls_made`` counts the calls that this node has made, and
        ``calls_made_failed`` counts those that gave an error. The requests within a session count only on the node that
        serves them. ``callers_denied`` counts how often a peer that may not call has introduced itself.
        """
        return self._core.get_stats() | {"peers": len(self.peer_registry.list_peers())}

    # -- this node's agents

    def register_agent(
        self,
        name: str,
        agent: Any,
        capabilities: Iterable[str] | None = None,
        *,
        allow: Allow = None,
        roots: bool = False,
    ) -> None:
        """Offer an agent to other nodes. You can call this before or after `start`.

        Parameters
        ----------
        name
            The agent's name. It must not contain ":" or "/", and must not be "node".
        agent
            An MCP server (``MCPServer``, ``Server`` or ``FastMCP``), the command of a stdio one as a list, an A2A
            ``DefaultRequestHandler``, or an async function of ``(method, params)``. The function returns the result or
            raises `RpcError`.
        capabilities
            Further names by which callers find the agent. The names of its MCP tools count as capabilities too.
        allow
            The peer ids that may call this agent, or a function of the peer id. A caller must also pass the node's own
            ``allow``.
        roots
            Whether a caller's MCP roots reach the server. A file server serves those roots in place of the folders that
            it was given, so a caller could then read any file on this machine.

        Raises
        ------
        TypeError, ValueError
            The agent is of another kind, or the name is invalid or taken.
        """
        self._core.host.register(name, agent, capabilities, read_allow(allow), roots)

    def unregister_agent(self, name: str) -> bool:
        """Withdraw an agent, and return whether it was registered. Its running calls get two seconds to finish."""
        return self._core.host.unregister(name)

    def list_agents(self) -> list[str]:
        """Return the names of this node's agents, in the order of their registration."""
        return self._core.host.names()

    async def _describe(self, method: str, params: Any) -> dict[str, Any]:
        """Implement the built-in agent ``node``. It lists only the local agents that the caller may call."""
        peer_id = caller() or ""
        names = [
            name for name in self.list_agents() if peer_id == self.node_id or permits(self._agents[name].allow, peer_id)
        ]
        match method.removeprefix("node/"):
            case "list_agents":
                return {"agents": names}
            case "list_peers":
                return {"peers": [dataclasses.asdict(peer) for peer in self.peer_registry.list_peers()]}
            case "get_info":
                return {"node_id": self.node_id, "address": self.address, "agents": names}
        raise RpcError(
            rpc.METHOD_NOT_FOUND,
            f"a node supports the methods list_agents, list_peers and get_info, not {method!r:.100}",
        )

    # -- other nodes

    async def connect_to_peer(self, peer: Peer) -> bool:
        """Use a peer as a seed, and return whether this node has joined through it.

        If the first attempt fails, the node does not try that seed again.

        Raises
        ------
        ValueError
            The peer's address or id is invalid.
        """
        joined = False
        try:
            joined = await self._members.add_seed(peer.address, peer.node_id or None)
        finally:
            if not joined:
                self._members.remove_seed(peer.node_id or peer.address)
        return joined

    async def disconnect_from_peer(self, node_id: str) -> bool:
        """End this node's calls and sessions with another node, and stop listing that node.

        The result says whether the node was listed. `connect_to_peer` undoes the disconnection. So does a call to that
        node, if other nodes still report it.
        """
        was_listed = self.peer_registry.get_peer(node_id) is not None
        self._core.client.leave(node_id)
        self._members.disconnect(node_id)
        return was_listed

    async def find_agents(self, capability: str) -> list[str]:
        """Return the sorted targets (``"<node id>:<name>"``) of all agents with this capability.

        This node's own agents are included.
        """
        await self._core.host.settled()
        return [f"{node_id}:{name}" for node_id, name in self.peer_registry.providers(capability)]

    # -- calls

    async def call_agent(self, target: str, method: str, params: Any = None) -> dict[str, Any]:
        """Call an agent, and return the JSON-RPC response.

        The agent runs the call at most once. The call has no time limit, and cancelling it cancels the agent's work.

        Parameters
        ----------
        target
            ``"<node id>:<name>"``, or only the name for an agent of this node.
        method, params
            The JSON-RPC method and its parameters, such as ``"tools/call"`` and a dict for an MCP server.

        Returns
        -------
        dict
            The response has the key ``"result"`` or ``"error"``, so a failed call raises no exception. If the error
            comes from peercore and not from the agent, its ``data`` is ``{"may_have_run": bool}``.
        """
        self._core.calls_made += 1
        try:
            node_id, name = self._parse_target(target)
            self._check_connected(node_id)
            result = await self._core.call(node_id, name, method, rpc.encode_params(method, params, self._core.encode))
        except RpcError as error:
            self._core.calls_made_failed += 1
            return rpc.error_response(next(self._ids), error)
        return rpc.result_response(next(self._ids), result)

    async def call_capability(self, capability: str, method: str, params: Any = None) -> dict[str, Any]:
        """Call one of the agents that have a capability, and return the response as `call_agent` does.

        The agents take turns from one call to the next. If a call fails, the node tries another agent only when the
        call cannot have run.
        """
        self._core.calls_made += 1
        try:
            body = rpc.encode_params(method, params, self._core.encode)
            result = await self._call_provider(capability, method, body, operation_of(method, params))
            return rpc.result_response(next(self._ids), result)
        except RpcError as error:
            self._core.calls_made_failed += 1
            return rpc.error_response(next(self._ids), error)

    async def handle_request(self, request: Mapping[str, Any] | str | bytes) -> dict[str, Any]:
        """Route a JSON-RPC request to an agent, and return the response. The call is made in this node's name.

        The request is a dict or a JSON text, and its method selects the agent. ``<node id>:<agent>/<method>`` goes to
        an agent of that node, and ``local:<agent>/<method>`` goes to an agent of this node. ``node/<method>`` goes to
        the built-in agent ``node``. Any other method goes to the first agent that was registered on this node.

        A malformed request gives a response with an error.
        """
        if isinstance(request, str | bytes):
            try:
                request = rpc.decode(request.encode() if isinstance(request, str) else request)
            except ValueError as error:
                return rpc.error_response(None, Refused(rpc.PARSE_ERROR, f"the request is not JSON: {error}"))

        fields = request if isinstance(request, Mapping) else {}
        request_id = fields.get("id")
        method = fields.get("method")
        is_valid = fields.get("jsonrpc", "2.0") == "2.0" and (request_id is None or rpc.is_id(request_id))
        if not is_valid or not isinstance(method, str):
            text = (
                'a request must be an object with "jsonrpc": "2.0", '
                'a string as "method", and a string or number as "id"'
            )
            return rpc.error_response(request_id if rpc.is_id(request_id) else None, Refused(rpc.INVALID_REQUEST, text))

        target, _, rest = method.partition("/")
        if ":" in target or target == NODE:
            method = rest
        elif (target := next(iter(self.list_agents()), "")) == "":
            return rpc.error_response(
                request_id, Refused(rpc.METHOD_NOT_FOUND, f"this node has no agent for {method!r}")
            )
        return await self.call_agent(target, method, fields.get("params")) | {"id": request_id}

    def _parse_target(self, target: object) -> tuple[str, str]:
        """Return the node id and the agent name in a target. Raises Refused."""
        if isinstance(target, str):
            node_id, _, name = target.rpartition(":")
            if name and target.isprintable():
                return self.node_id if node_id in ("", "local") else node_id, name
        raise Refused(rpc.INVALID_REQUEST, f'target must be "<node id>:<agent>" or a local agent, not {target!r:.200}')

    async def _open_session(self, target: str) -> Stream:
        node_id, name = self._parse_target(target)
        self._check_connected(node_id)
        return await self._core.open(node_id, name)

    def _check_connected(self, node_id: str) -> None:
        """Undo `disconnect_from_peer` if other nodes still report that node, or else raise Refused."""
        if self._members.is_disconnected(node_id):
            if not self._members.neighbours or node_id not in self.peer_registry.offers:
                raise Refused(rpc.METHOD_NOT_FOUND, f"the node {node_id} was disconnected: call connect_to_peer")
            self._members.reconnect(node_id)

    async def _call_provider(self, capability: str, method: str, body: bytes, operation: str) -> Any:
        """Call a capability through the balancer. If it has no provider yet, wait briefly for one."""
        await self._core.host.settled()
        resolve = partial(self.peer_registry.providers, capability)
        if not (providers := resolve()):
            await self._core.wait_for_news(resolve)
            if not (providers := resolve()):
                raise Refused(rpc.METHOD_NOT_FOUND, f"no agent has the capability {capability!r}")
        call = partial(self._core.call, method=method, body=body, by_capability=True)
        find_others = partial(self._core.find_others, resolve)
        return await self._core.balancer.call(capability, providers, call, find_others=find_others, operation=operation)

    # -- the official clients

    def mcp_transport(self, target: str) -> AbstractAsyncContextManager[tuple[Any, Any]]:
        """Return a transport with which ``mcp.Client`` opens one session with an agent.

        The target has the same form as in `call_agent`. Entering the transport raises ``MCPError`` if the session
        cannot be opened.
        """
        from peercore.agents.mcp_transport import transport

        return transport(partial(self._open_session, target))

    async def a2a_card(self, target: str) -> AgentCard:
        """Return an A2A agent's card, whose interface is ``peercore://<node id>/<agent>``.

        Raises
        ------
        A2AClientError
            The card could not be fetched.
        """
        from peercore.agents.a2a_sdk import card_of

        return await card_of(self.call_agent, target)

    def a2a_factory(self, config: ClientConfig | None = None) -> ClientFactory:
        """Return an A2A SDK client factory whose clients reach ``peercore://`` interfaces through this node."""
        from peercore.agents.a2a_sdk import factory

        return factory(self.call_agent, self._open_session, config)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.node_id[:16]}… {self.address}>"


class _UnguardedWarning(Protocol):
    """Warns once when a handler is set that the `allow` of a P2PNode seems to guard, but does not."""

    _has_warned = False

    def on_type_claimed(self, message_type: str, owner: Protocol | None) -> None:
        if not self._has_warned and not isinstance(owner, Members):
            self._has_warned = True
            logger.warning(
                "The allow= of a P2PNode guards only its agents, so any peer that reaches this node can use %s. "
                "Set network_key=, or use peercore.Mesh, to keep strangers out",
                f"its {type(owner).__name__}" if owner else f"its handler of {message_type!r}",
            )
