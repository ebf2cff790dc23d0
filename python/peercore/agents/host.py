"""Manages the life cycle of a node's own agents: registration, start, announcement and withdrawal.

Other nodes can only find the agents in this node's membership record, and an MCP server's tools are known only after
it has started. `Host` therefore runs each agent in a task, and republishes the record whenever an agent changes.
`P2PNode` and `Mesh` register agents here, and `Server` runs the calls to them.
"""

from __future__ import annotations

import asyncio
import math
import os
import sys
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from peercore.agents.access import logger
from peercore.agents.agent import Agent, FunctionAgent
from peercore.agents.directory import Directory, wait_until
from peercore.agents.launch import Launch
from peercore.agents.masking import Mask, secrets_in_command
from peercore.agents.records import SECTION, Details, Offers, is_agent_name
from peercore.agents.roots import Roots
from peercore.agents.server import Server
from peercore.base import clock
from peercore.base.options import read_flag
from peercore.base.paths import user_path
from peercore.base.task_group import TaskGroup
from peercore.base.waiting import is_set_within
from peercore.members import Members
from peercore.node.gate import HandlerKind
from peercore.node.protocol import Protocol
lazy from peercore.agents.process import Process
lazy from peercore.agents.stdio import StdioAgent

NODE = "node"
"""The reserved name of the built-in agent that describes a `P2PNode`."""
START_WAIT_S = 5.0  # how long lookups wait for a starting agent's tools
_LIFESPANS_S = 1.0  # how long the node's start waits for the lifespans (setup code) of MCP servers
_DRAIN_S = 2.0
"""The grace period for running calls when their agent is withdrawn."""
_IDLE_CHECK_S = 0.05
_REDACTED_FAILURE = "the cause is in its member's log, and in the error of an allowed call"
_MCP_SERVERS = [("mcp.server", name) for name in ("MCPServer", "Server", "FastMCP")] + [
    ("fastmcp.server.server", "FastMCP")
]
"""The module and name of each MCP server class.

The SDK's own `FastMCP` belongs to its version 1. It is listed so that importing `McpAgent` reports that as too old.
"""


class Host(Protocol):
    """Runs the registered agents from its start until `close`."""

    def __init__(self, server: Server, directory: Directory) -> None:
        super().__init__(server.node)
        self.is_in_mesh = False
        """Whether only members, which may all call an agent without `allow`, can read this node's record."""
        self._server = server
        self._agents = server.agents
        self._directory = directory
        self._members = Members.of(self.node)
        self._runs: dict[Agent, asyncio.Task[None]] = {}
        self._ending = TaskGroup()  # the tasks that shut down withdrawn agents
        self._starts_until = 0.0  # after this time, no agent is announced as still starting
        self._announcement_pending = False

    def on_start(self) -> None:
        """Start the agents, and name them in the node's record before any other node sees it."""
        self._server.is_open = self._server.was_open = True
        self._server.is_draining = False
        for agent in self._agents.values():
            self._run(agent)
        self._announce()
        if self._runs and self._server.gate.is_starting:
            self._starts_until = math.inf  # until `prepare`

    async def prepare(self) -> None:
        """Give the lifespans, which begin now, a moment to open what handlers and the main program may need."""
        if self._runs:
            self._expect_tools()
        end = clock.monotonic() + _LIFESPANS_S
        for agent in [each for each in self._runs if each.has_lifespan]:
            await is_set_within(agent.started, end - clock.monotonic())

    def on_stop(self) -> None:
        """Forget the agents' tasks, which end with the node."""
        self._server.is_open = False
        self._runs.clear()

    def drain(self) -> None:
        """Begin a graceful shutdown: unlist the agents, and refuse remote calls except callbacks (see `Server`).

        Running calls continue until `close`.
        """
        if self._server.is_open and not (self._server.is_draining or self.has_outlived_its_loop):
            self._server.is_draining = True
            if self.names():
                self._publish({}, False, {})
            self._release_callers()
            self.every(_IDLE_CHECK_S, self._release_callers)

    def _release_callers(self) -> None:
        """Let queued calls and idle sessions fail over to other providers."""
        self._server.refuse_waiting_calls()
        self._server.close_idle_sessions()

    def handlers(self) -> HandlerKind:
        """Describe the running calls to the gate, which waits for them during a mesh's shutdown."""
        running = self._server.running_calls
        return HandlerKind("calls", _DRAIN_S, has_more=running, work=running)

    async def close(self) -> None:
        """Withdraw the agents, and end all processes. Running calls get two seconds, unless the gate has closed."""
        if self._server.is_open and not self.has_outlived_its_loop:
            self._server.is_open = False
            self._announce()
            self._server.refuse_waiting_calls()
            for agent in list(self._runs):
                self._withdraw(agent)
        if ending := self._ending.others():
            await asyncio.wait(ending)

    def register(
        self,
        name: str,
        agent: Any,
        capabilities: Iterable[str] | None,
        allow: Callable[[str], bool] | None,
        roots: bool,
    ) -> None:
        """As `P2PNode.register_agent`."""
        check_agent_name(name)
        if name in self._agents:
            raise ValueError(f"an agent {name!r} is registered already: call unregister_agent first")
        offered = [capabilities] if isinstance(capabilities, str) else list(capabilities or ())
        if not all(isinstance(each, str) and each.isprintable() for each in offered):
            raise TypeError(f"capabilities must be printable strings, not {offered!r}")

        made = _make_agent(name, agent, self._server, Roots(read_flag("roots", roots)))
        made.capabilities = offered
        made.allow = allow
        made.on_change = self._announce_soon
        self._agents[name] = made
        if self._server.is_open:
            self._run(made)

    def unregister(self, name: str) -> bool:
        """As `P2PNode.unregister_agent`."""
        if name == NODE or (agent := self._agents.pop(name, None)) is None:
            return False
        if agent in self._runs:
            self._withdraw(agent)
            self._announce_soon()
        return True

    def names(self) -> list[str]:
        """Return the agents' names, in the order of their registration."""
        return [name for name in list(self._agents) if name != NODE]

    def withdrawals(self) -> set[asyncio.Task[Any]]:
        """Return a task for each withdrawn agent that has not ended yet."""
        return self._ending.others()

    async def settled(self) -> None:
        """Wait until the directory has this node's agents with their tools, which are not known at once."""
        await wait_until(lambda: not self._is_starting(), START_WAIT_S)
        if self._announcement_pending:
            self._announce()

    def _is_starting(self) -> bool:
        with_tools = (agent for agent in self._runs if not isinstance(agent, FunctionAgent))
        return clock.monotonic() < self._starts_until and not all(agent.started.is_set() for agent in with_tools)

    def _run(self, agent: Agent) -> None:
        agent.started = asyncio.Event()
        self._runs[agent] = self._server.spawn(agent.run())
        self._expect_tools()

    def _expect_tools(self) -> None:
        """Announce that agents are starting, so that lookups wait up to `START_WAIT_S` for their tools."""
        self._starts_until = clock.monotonic() + START_WAIT_S
        self.call_later(START_WAIT_S + 0.1, self._announce_soon)  # clears the flag if an agent hangs
        self._announce_soon()

    def _withdraw(self, agent: Agent) -> None:
        """Close an agent's sessions, and stop the agent in the background after its calls' grace period."""

        async def end(run: asyncio.Task[None], calls: set[asyncio.Task[Any]]) -> None:
            if calls and not gate.is_closed:
                await asyncio.wait(calls, timeout=_DRAIN_S)
            # Calls and sessions end before the agent that they use. A call that is itself stopping the node (one of
            # the `stoppers`) is not cancelled.
            for tasks in ((calls - gate.stoppers) | agent.sessions.keys(), {run}):
                for task in tasks:
                    task.cancel()
                if tasks:
                    await asyncio.wait(tasks, timeout=START_WAIT_S)

        gate = self._server.gate
        # Sessions close immediately, so that a client keeps its next request for the agent's successor.
        for stream in list(agent.sessions.values()):
            stream.close(self._server.why_withdrawn(agent.name))
        self._ending.keep(self._server.spawn(end(self._runs.pop(agent), set(agent.work))))

    def _announce_soon(self) -> None:
        """Announce once for all changes in this turn of the loop, and ahead of any response of a new agent."""
        if self._server.is_open and not self._announcement_pending:
            self._announcement_pending = True
            self.call_later(0, self._announce)

    def _announce(self) -> None:
        """Update the local directory and the membership record, if the agents have changed."""
        self._announcement_pending = False
        agents = [self._agents[name] for name in self.names()] if self._server.is_open else []
        offers = {agent.name: list(dict.fromkeys(agent.capabilities + agent.tools)) for agent in agents}
        own_id = self.node.peer_id
        is_starting = self._is_starting()
        details = {agent.name: agent.details() for agent in agents}

        known = self._directory
        before = (known.offers.get(own_id), own_id in known.starting, known.details.get(own_id))
        if (offers, is_starting, details) != before:
            self._directory.put(own_id, offers, is_starting, details)
            if not self._server.is_draining:
                self._publish(dict(offers), is_starting, {each.name: self._public_details(each) for each in agents})

    def _public_details(self, agent: Agent) -> Details:
        """Keep the cause of a failure from peers that may not call. Outside a mesh, any peer can read the record."""
        details = agent.details()
        is_open_to_all = agent.allow is None and self.is_in_mesh
        return details if is_open_to_all or not details.failure else details._replace(failure=_REDACTED_FAILURE)

    def _publish(self, offers: Offers, is_starting: bool, details: dict[str, Details]) -> None:
        """Write the agents into the node's record.

        While the record is too large, the largest agent loses its capabilities, or is dropped if it has none.
        """
        while True:
            section = [offers, is_starting, {name: list(details[name]) for name in offers}]
            if self._server.is_draining:
                section.append(True)  # see `records.is_stopping`
            try:
                self._members.set_section(SECTION, section)
                return self._members.announce()
            except ValueError as error:
                if not offers:
                    raise
                largest = max(offers, key=lambda name: len(name) + sum(map(len, offers[name])))
                logger.error("Other nodes cannot find the agent %r by its capabilities: %s", largest, error)
                if offers.pop(largest):
                    offers[largest] = []


def check_agent_name(name: str) -> None:
    """Raise ValueError unless an agent may be registered under this name."""
    if not is_agent_name(name) or name == NODE:
        raise ValueError(
            "an agent's name must have 1 to 255 characters, "
            f'must not contain ":" or "/", and must not be "node": {name!r}'
        )


def _make_agent(name: str, agent: Any, server: Server, roots: Roots) -> Agent:
    """Wrap what the user has registered in the matching `Agent` subclass. Raises TypeError."""
    if isinstance(agent, Agent):
        return agent
    if isinstance(agent, list | tuple):
        if not agent or not all(isinstance(word, str | os.PathLike) and "\0" not in str(word) for word in agent):
            raise TypeError(f'the command of the agent {name!r} must be a list of strings, such as ["mcp-server-time"]')
        command = [user_path("the command", agent[0]), *map(os.fspath, agent[1:])]
        mask = Mask(secrets_in_command(command)).keeping_program(command[0])
        made = StdioAgent(name, partial(Process.start, name, command, Launch(mask=mask)), roots)
        made.mask = mask
        return made

    if any(_is_instance(agent, *kind) for kind in _MCP_SERVERS):
        from peercore.agents.mcp_sdk import McpAgent

        return McpAgent(name, agent, roots, server.gate, server.max_calls)

    if _is_instance(agent, "a2a.server.request_handlers", "RequestHandler"):
        from peercore.agents.a2a_sdk import A2aAgent

        return A2aAgent(name, agent, lambda: server.name)

    if callable(agent) and not isinstance(agent, type):
        return FunctionAgent(name, agent)
    raise TypeError(
        "an agent must be an MCPServer, a FastMCP, an MCP Server, a command as a list, "
        f"an A2A DefaultRequestHandler or an async function of (method, params), not {type(agent).__name__}"
    )


def _is_instance(value: object, module: str, class_name: str) -> bool:
    """As `isinstance`, without an import: whoever has an object of an SDK has imported it."""
    return isinstance(value, getattr(sys.modules.get(module), class_name, ()))
