"""Lets members call each other's agents by member name or capability.

`peercore.agents` (here `_core`) carries calls between peer ids, and knows nothing of a mesh. `MeshAgents` resolves a
*target*, which is ``"member:agent"``, an agent's name or a capability, to *providers*: pairs of peer id and agent name.
If there are several, the core's load balancer picks one. `Mesh` and the HTTP gateway forward their calls here.

A `Refused` call has certainly not run, so it may go to another provider. A *callback* is a call that an agent makes
while it serves another. A member that is shutting down still accepts those, since its own work may be waiting for them.
"""

from __future__ import annotations

import asyncio
import hashlib
import inspect
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import TYPE_CHECKING, Any

from peercore.agents import rpc
from peercore.agents.access import current_caller
from peercore.agents.core import Agents
from peercore.agents.interruption import Interruption
from peercore.agents.items import Items, Reader
from peercore.agents.outliers import Provider, operation_of
from peercore.agents.records import Details
from peercore.agents.rpc import Refused, RpcError, Unreachable
from peercore.agents.stream import Stream
from peercore.agents.traces import rpc_span
from peercore.base import tracing
from peercore.base.monitored import monitored
from peercore.base.options import check_seconds
from peercore.mesh.member_list import REMOVED
from peercore.node.connector import Allow
from peercore.node.node import Node
lazy from peercore.mesh.spaces.space import Space

if TYPE_CHECKING:
    from a2a.client import ClientConfig, ClientFactory
    from a2a.types import AgentCard

    from peercore.mesh.coupling import Coupling
    from peercore.mesh.member_list import Member, MemberList

    Where = Callable[[Member], object] | None

MARK_HEADER = "peercore-open-entry"
"""The header on requests to a configured HTTP server without `allow`.

A gateway rejects a request that carries the `mark_of` its own mesh.
"""
_MAX_TARGETS = 1024
_MAX_ROUNDS = 10_000
_WITH_ROUNDS = ("tools/call", "prompts/get", "resources/read")
"""The MCP methods that can take several rounds: a result has a `requestState`, which the next request returns."""


def mark_of(mesh_id: str, salt: str) -> str:
    """Return a value by which only those who know a mesh's id can recognize the mesh."""
    return f"{salt}.{hashlib.sha256(f'{salt}.{mesh_id}'.encode()).hexdigest()}"


def _round_in(target: str, value: Any) -> int | None:
    """Return the key in `_rounds` for the `requestState` in params or a result, or None if there is none."""
    state = value.get("requestState") if isinstance(value, dict) else None
    return hash((target, state)) if isinstance(state, str) else None  # a state may be large


def _time_out(wait: Interruption, target: str, seconds: float) -> None:
    wait.end_with(rpc.TimedOut(target, seconds))  # not a closure, whose cells every call would have to make


@monitored
class MeshAgents:
    """Offers agents to the members of a mesh, and calls theirs. With a `delegation` it calls for another process."""

    def __init__(
        self, node: Node, member_list: MemberList, give_up_after: float, delegation: list[bytes] | None = None
    ) -> None:
        self._members = member_list
        self.check_loop = node._runtime.check_loop
        self._core = Agents(node, self._is_member, give_up_after, self._name_of, member_list.lower_score)
        self._core.client.delegation = delegation
        self._core.client.proves_user = False
        self.host = self._core.host
        self.host.is_in_mesh = True
        self._core.client.explain = self._removal_reason
        self._weights: dict[str | None, Callable[[str], float]] = {None: lambda peer_id: 0.0}  # by `prefer`
        self._targets: dict[str, tuple[str, str]] = {}
        """A cache from "member:agent" to its provider, for other live members. Any change of a member clears it."""
        self._rounds: dict[int | None, tuple[str, str]] = {}
        """The agent that has given each recent `requestState` of MCP, and so must get the request's next round."""
        self._living: set[str] = set()
        """A cache for `_is_member`, which runs for each incoming call. A member is dropped from it when it changes."""
        member_list.watch(self._on_member)

    @property
    def mesh_id(self) -> str:
        """The id of the mesh, in hexadecimal digits."""
        return self._members.mesh_id.hex()

    def set_coupling(self, coupling: Coupling) -> None:
        """Count successful calls toward the coupling, and let callers choose by it."""
        self._core.server.on_success = self._core.client.on_success = coupling.count
        self._weights["coupled"] = coupling.of

    def set_max_calls(self, max_calls: int) -> None:
        """As the option of `Mesh`."""
        self._core.server.max_calls = max_calls

    async def start(self) -> None:
        """Start the agents."""
        self._core.host.attach()
        self._on_member(self._members.own)

    async def stop(self) -> None:
        """Withdraw the agents, and end their calls and processes."""
        try:
            await self._core.host.close()
        finally:
            self._core.host.detach()

    def get_stats(self) -> dict[str, int]:
        """As `P2PNode.get_stats`, without `peers`."""
        return self._core.get_stats()

    def register_agent(
        self,
        name: str,
        agent: Any,
        capabilities: Iterable[str] | None = None,
        *,
        allow: Allow = None,
        roots: bool = False,
    ) -> None:
        """As `Mesh.register_agent`."""
        if isinstance(agent, Space):
            from peercore.mesh.spaces.mcp_server import server_of

            space = agent
            agent = server_of(space)
            if allow is None:
                allow = space.members
        self._core.host.register(name, agent, capabilities, None if allow is None else self._read_allow(allow), roots)

    def unregister_agent(self, name: str) -> bool:
        """As `Mesh.unregister_agent`."""
        return self._core.host.unregister(name)

    def list_agents(self) -> list[str]:
        """As `Mesh.list_agents`."""
        return self._core.host.names()

    def offers(self) -> dict[str, dict[str, list[str]]]:
        """Return the agents of each living member that has any, with their capabilities."""
        return {
            member.name: {name: list(capabilities) for name, capabilities in offers.items()}
            for peer_id, offers in self._core.directory.offers.items()
            if offers and (member := self._current_run(peer_id))
        }

    def details(self) -> dict[str, dict[str, Details]]:
        """Return the agents as `offers` does, each with its details."""
        known = self._core.directory.details
        return {member.name: each for peer_id, each in known.items() if each and (member := self._current_run(peer_id))}

    def _current_run(self, peer_id: str) -> Member | None:
        """Return a member, unless it shares its name with another ephemeral member to which the name resolves."""
        member = self._members.get(peer_id)
        return member if member and self._members[member.name] is member else None

    def watch(self, callback: Callable[[], object]) -> Callable[[], None]:
        """Call back whenever `offers` or `details` may have changed. Return the function that ends this."""
        self._core.directory.watchers.add(callback)
        return partial(self._core.directory.watchers.discard, callback)

    async def until_joined(self) -> None:
        """Wait while this member makes its first attempts to reach the others."""
        if self._core.members.is_joining:
            await self._core.wait_for_news(lambda: not self._core.members.is_joining)

    async def find_agents(self, capability: str) -> list[str]:
        """As `Mesh.find_agents`."""
        await self._core.host.settled()
        await self.until_joined()
        return sorted(f"{self._name_of(peer_id)}:{name}" for peer_id, name in self._providers(capability, None))

    async def call(
        self,
        target: str,
        method: str,
        params: Any = None,
        *,
        timeout: float | None = None,
        where: Where = None,
        prefer: str | None = None,
        reader: Reader | None = None,
        trace: str | None = None,
    ) -> Any:
        """As `Mesh.call`. With a `reader` the call is a stream, and with a `trace` its span is open already."""
        self.check_loop()
        if trace is None and tracing.provider() is not None and isinstance(target, str) and isinstance(method, str):
            with rpc_span("CLIENT", target.rpartition(":")[2], method) as trace:
                return await self.call(
                    target, method, params, timeout=timeout, where=where, prefer=prefer, reader=reader, trace=trace
                )

        if prefer is not None and not (isinstance(prefer, str) and prefer in self._weights):
            raise ValueError(f'prefer must be "coupled" or None, not {prefer!r:.100}')
        core = self._core
        timer = None
        if timeout is not None:
            seconds = check_seconds("timeout", timeout, allow_zero=True, allow_infinite=True)
            wait = Interruption()
            timer = asyncio.get_running_loop().call_later(seconds, _time_out, wait, target, seconds)
        core.calls_made += 1
        try:
            try:
                body = rpc.encode_params(method, params, core.encode)
                # The fast path, for a target that was resolved before.
                if where is None and type(target) is str and (known := self._targets.get(target)):
                    return await core.client.call(known[0], known[1], method, body, trace, reader)

                choices = self._resolve(target, where) or await self._wait_for_providers(target, where)
                send: Callable[..., Awaitable[Any]] = core.call
                if current_caller.get() is not None:
                    send = partial(self._call_from_agent, target, where)
                if method in _WITH_ROUNDS:
                    send = partial(self._call_round, send, target)
                    if pinned := self._rounds.get(_round_in(target, params)):
                        if pinned not in choices:
                            raise Refused(rpc.INVALID_PARAMS, "the member that started this request is offline")
                        return await send(*pinned, method, body, trace, reader)
                if len(choices) == 1:
                    # Skip the load balancer, unless the only known provider refuses and others turn up.
                    by_capability = ":" not in target or self._members.get(target.rpartition(":")[0]) is None
                    try:
                        return await send(*choices[0], method, body, trace, reader, by_capability)
                    except Refused:
                        choices = await self._find_others(target, where, choices) if by_capability else []
                        if not choices:
                            raise

                call = partial(send, method=method, body=body, trace=trace, reader=reader, by_capability=True)
                find_others = partial(self._find_others, target, where)
                return await core.balancer.call(
                    target, choices, call, self._rank, self._weights[prefer], find_others, operation_of(method, params)
                )
            except asyncio.CancelledError:
                if timer:
                    wait.check()  # raises TimedOut if the timer caused the cancellation
                if reader is not None and reader.failure:  # so that it counts, and marks the span
                    raise reader.failure from None
                raise
        except RpcError:
            core.calls_made_failed += 1
            raise
        finally:
            if timer:
                timer.cancel()

    async def _call_from_agent(
        self,
        target: str,
        where: Where,
        peer_id: str,
        name: str,
        method: str,
        body: bytes,
        trace: str | None,
        reader: Reader | None,
        by_capability: bool = False,
    ) -> Any:
        """As `Agents.call`, but send the call as a callback if only stopping members provide the target."""
        if by_capability and (peer_id, name) not in self._stopping_providers(target, where):
            try:
                return await self._core.call(peer_id, name, method, body, trace, reader, by_capability=True)
            except rpc.Stopping:  # the shutdown began while the call was on its way, or waited for a slot
                if (peer_id, name) not in self._stopping_providers(target, where):
                    raise
        return await self._core.call(peer_id, name, method, body, trace, reader)

    async def _call_round(
        self, send: Callable[..., Awaitable[Any]], target: str, peer_id: str, name: str, *rest: Any, **options: Any
    ) -> Any:
        """Send an MCP request. If it needs another round, remember which provider must get that."""
        result = await send(peer_id, name, *rest, **options)
        if (key := _round_in(target, result)) is not None:
            self._rounds[key] = peer_id, name
            if len(self._rounds) > _MAX_ROUNDS:
                del self._rounds[next(iter(self._rounds))]
        return result

    def stream(
        self,
        target: str,
        method: str,
        params: Any = None,
        *,
        timeout: float | None = None,
        where: Where = None,
        prefer: str | None = None,
    ) -> Items:
        """As `Mesh.stream`."""
        seconds = None if timeout is None else check_seconds("timeout", timeout, allow_zero=True, allow_infinite=True)
        reader = Reader(target, seconds, self.check_loop)
        return Items(reader, partial(self.call, target, method, params, where=where, prefer=prefer, reader=reader))

    async def mcp_capabilities(self, target: str) -> set[str] | None:
        """Return the capabilities of the agents that a target may mean, if all are MCP servers. Raises RpcError."""
        choices = self._resolve(target, None) or await self._wait_for_providers(target, None)
        known = self._core.directory
        if all(self._kind_of(*each) == "mcp" for each in choices):
            return {each for peer_id, name in choices for each in known.offers[peer_id][name]}
        return None

    def takes_context(self, member: str, agent: str) -> bool:
        """Return whether an agent is an MCP server to which a session's requests may bring the context of a trace."""
        found = self._members.get(member)
        return found is not None and self._kind_of(found.peer_id, agent) == "mcp"

    def _kind_of(self, peer_id: str, agent: str) -> str:
        return self._core.directory.details.get(peer_id, {}).get(agent, Details()).kind

    async def open_session(self, target: str) -> Stream:
        """Return a session with an agent, which is chosen as in `call`. Raises RpcError."""
        self.check_loop()
        choices = self._resolve(target, None) or await self._wait_for_providers(target, None)
        if len(choices) == 1:
            return await self._core.open(*choices[0])
        return await self._core.balancer.call(target, choices, self._core.open, self._rank)

    async def spread(
        self, agent: str, members: list[str], request: Callable[[str, str], Awaitable[Any]], operation: str = ""
    ) -> Any:
        """Return ``request(member, target)`` for the agent of one of the members, chosen and counted as in `call`."""
        core = self._core
        core.client.check()

        async def ask(peer_id: str, name: str) -> Any:
            core.balancer.add_load(peer_id, 1)
            try:
                return await request(names[peer_id], f"{peer_id}:{name}")
            finally:
                core.balancer.add_load(peer_id, -1)

        names = {self._members[name].peer_id if name in self._members else name: name for name in members}
        choices = [(peer_id, agent) for peer_id in names]
        core.calls_made += 1
        try:
            if len(choices) == 1:
                return await ask(*choices[0])
            return await core.balancer.call(agent, choices, ask, self._rank, operation=operation)
        except RpcError:
            core.calls_made_failed += 1
            raise

    def mcp_transport(self, target: str) -> AbstractAsyncContextManager[tuple[Any, Any]]:
        """As `Mesh.mcp_transport`."""
        from peercore.agents.mcp_transport import transport

        return transport(partial(self.open_session, target))

    async def a2a_card(self, target: str) -> AgentCard:
        """As `Mesh.a2a_card`."""
        from peercore.agents.a2a_sdk import card_of

        return await card_of(self._response, target)

    def a2a_factory(self, config: ClientConfig | None = None) -> ClientFactory:
        """As `Mesh.a2a_factory`."""
        from peercore.agents.a2a_sdk import factory

        return factory(self._response, self.open_session, config)

    async def _response(self, target: str, method: str, params: Any) -> dict[str, Any]:
        try:
            return rpc.result_response(0, await self.call(target, method, params))
        except RpcError as error:
            return rpc.error_response(0, error)

    def _resolve(self, target: object, where: Where) -> list[tuple[str, str]]:
        """Return peer id and name of the agents that a target may mean. Raises Refused."""
        self._core.client.check()
        if not isinstance(target, str) or not target or not target.isprintable():
            raise Refused(
                rpc.INVALID_REQUEST,
                f'target must be "member:agent", an agent name or a capability, not {target!r:.200}',
            )
        if where is not None and (not callable(where) or inspect.iscoroutinefunction(where)):
            raise TypeError(f"where must be a synchronous function that takes a member, not {where!r:.100}")

        member_name, colon, name = target.rpartition(":")
        if colon and (member := self._members.get(member_name)):
            if member.is_living and member.peer_id != self._core.node.peer_id:
                if len(self._targets) == _MAX_TARGETS:
                    self._targets.clear()
                self._targets[target] = member.peer_id, name
            return [(member.peer_id, name)] if where is None or where(member) else []
        return self._providers(target, where)  # a capability may have a colon too

    async def _wait_for_providers(self, target: str, where: Where) -> list[tuple[str, str]]:
        """Wait briefly for a target that `_resolve` did not find. Raises an RpcError that says why there is none."""
        if not self._core.running:
            raise Refused(rpc.INTERNAL_ERROR, "this mesh is not running: use `async with mesh`, or await mesh.start()")
        if stopping := self._stopping_providers(target, where):
            return stopping
        await self._core.wait_for_news(partial(self._resolve, target, where))
        if choices := self._resolve(target, where):
            return choices
        if self._resolve(target, None):
            raise Refused(rpc.METHOD_NOT_FOUND, f"where= rejects every member that offers {target!r}")
        if ":" in target:
            name = target.rpartition(":")[0]
            why = ": it was removed" if self._members.had_member(name) else ""
            raise Unreachable(rpc.METHOD_NOT_FOUND, f"the mesh has no member {name!r}{why}")
        raise Unreachable(rpc.METHOD_NOT_FOUND, f"no live member has an agent with the name or capability {target!r}")

    async def _find_others(self, target: str, where: Where, refused: Collection[Provider]) -> list[Provider]:
        return await self._core.find_others(partial(self._providers, target, where), refused)

    def _providers(self, key: str, where: Where) -> list[tuple[str, str]]:
        return self._matching(self._core.directory.find(key), where)

    def _stopping_providers(self, key: str, where: Where) -> list[Provider]:
        """Return the withdrawn agents that may take a call as a callback, unless a listed provider can take it."""
        withdrawn = self._core.directory.find_withdrawn(key)
        if not withdrawn or current_caller.get() is None or self._providers(key, where):
            return []
        return self._matching(withdrawn, where)

    def _matching(self, found: list[Provider], where: Where) -> list[Provider]:
        return [each for each in found if (member := self._members.get(each[0])) and (where is None or where(member))]

    def _rank(self, peer_id: str) -> tuple[bool, ...]:
        """Return the load balancer's sort key: reliable members first, and among them those in this region."""
        member = self._members.get(peer_id)
        return (member.has_low_score, member.region != self._members.own.region) if member else (True, True)

    def _on_member(self, member: Member) -> None:
        self._targets.clear()  # also before a refusal, which `_resolve` then raises
        self._living.discard(member.peer_id)
        if self._core.host.running and member is self._members.own:  # a removal can become void
            self._core.set_refusal(REMOVED if self._members.is_removed(member.peer_id) else None)

    def _removal_reason(self, peer_id: str) -> str | None:
        """Return the explanation for a failed call if either end was removed from the mesh."""
        if self._members.is_removed(self._members.own.peer_id):
            return REMOVED
        return "it was removed from the mesh" if self._members.is_removed(peer_id) else None

    def _is_member(self, peer_id: str) -> bool:
        if peer_id in self._living:
            return True
        if (member := self._members.acting(peer_id)) and member.is_living and member.peer_id == peer_id:
            self._living.add(peer_id)
        return member is not None

    def _name_of(self, peer_id: str) -> str:
        return member.name if (member := self._members.acting(peer_id)) else peer_id

    def _read_allow(self, allow: Callable[[str], bool] | Iterable[str]) -> Callable[[str], bool]:
        """Turn `allow` into a predicate on peer ids. A member and its delegates may always call its own agents."""
        if inspect.iscoroutinefunction(allow):
            raise TypeError("allow must be a synchronous function, not an async one")
        if callable(allow):
            return lambda peer_id: peer_id == self._members.own.peer_id or allow(self._name_of(peer_id))
        names = list(allow) if isinstance(allow, Iterable) and not isinstance(allow, str) else [allow]
        if not all(isinstance(name, str) for name in names):
            raise TypeError(f"allow must be member names or a function that takes a name, not {allow!r:.100}")
        allowed = frozenset(names)
        return lambda peer_id: peer_id == self._members.own.peer_id or bool(allowed & {peer_id, self._name_of(peer_id)})
