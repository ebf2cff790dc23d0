"""Keeps a member's agents in sync with its configuration files.

Users edit these files while the member runs. `Servers` polls each loaded file, and restarts only the agents whose
entries have changed.

A loaded file may belong to an MCP host application, whose other settings files can disable servers or deny tools.
`read_config` reads those too. If the loaded file becomes invalid, its servers keep running. If only a settings file
does, nothing new starts, but the remaining files can still stop a server.
"""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from peercore.agents.access import logger
from peercore.agents.agent import Agent
from peercore.agents.connection import Connection
from peercore.agents.launch import Launch
from peercore.agents.masking import Mask
from peercore.agents.process import Process
from peercore.agents.roots import Roots
from peercore.agents.stdio import StdioAgent
from peercore.base import randomness
from peercore.base.logs import printable
from peercore.base.paths import user_path
from peercore.base.task_group import TaskGroup
from peercore.mesh.agents import MARK_HEADER, MeshAgents, mark_of
from peercore.mesh.member_list import MemberList
from peercore.mesh.servers.config import Entry, read_config
from peercore.mesh.servers.guarded import Guarded
from peercore.mesh.servers.shared import SharedAgent

_POLL_S = 1.0


@dataclass
class _ConfigFile:
    """The state of one loaded configuration file."""

    path: Path
    served: dict[str, Entry] = field(default_factory=dict)  # the registered entries, by agent name
    # These two hold what was logged last time, so that each problem is logged once.
    left_out: dict[str, str] = field(default_factory=dict)
    warnings: set[tuple[str, str]] = field(default_factory=set)
    reading: asyncio.Lock = field(default_factory=asyncio.Lock)


class Servers:
    """Implements `Mesh.load_config`. The mesh starts and stops it."""

    def __init__(self, agents: MeshAgents, members: MemberList) -> None:
        self._agents = agents
        self._members = members
        self._files: dict[Path, _ConfigFile] = {}
        self._following = TaskGroup()
        self._is_running = False

    async def start(self) -> None:
        """Start polling the files that have been loaded."""
        self._is_running = True
        for file in self._files.values():
            file.reading = asyncio.Lock()  # a lock is bound to one event loop, and a restart may use another
            self._following.spawn(self._follow(file))

    async def stop(self) -> None:
        """Stop polling. The agents keep running until the member withdraws all of its agents."""
        self._is_running = False
        await self._following.stop()

    async def load_config(self, path: str | os.PathLike[str]) -> list[str]:
        """Load or reload a file, and return the names of its agents. Raises OSError, ValueError."""
        absolute = _absolute(path)
        if (file := self._files.get(absolute)) is None:
            config = await asyncio.to_thread(read_config, absolute)
            new = _ConfigFile(absolute)
            file = self._files.setdefault(absolute, new)  # a concurrent call may have loaded it meanwhile
            self._apply(file, *config)
            if self._is_running and file is new:
                self._following.spawn(self._follow(file))
        else:
            await self._reload(file)
        # `host` runs this member's agents. Give the new ones time to start and announce their tools.
        await self._agents.host.settled()
        return list(file.served)

    async def _reload(self, file: _ConfigFile) -> None:
        async with file.reading:
            self._apply(file, *await asyncio.to_thread(read_config, file.path))

    async def _follow(self, file: _ConfigFile) -> None:
        """Reload a file every second.

        Comparing entries instead of modification times also detects a changed envFile, symlink or restored backup.
        """
        problem = ""
        if file.path.is_fifo():  # a pipe can be read only once
            return
        while True:
            await asyncio.sleep(_POLL_S)
            try:
                await self._reload(file)
                problem = ""
            except (OSError, ValueError) as error:
                if problem != str(error):
                    logger.error("The new configuration was rejected, so the servers keep the previous one: %s", error)
                problem = str(error)
                with suppress(OSError, ValueError):
                    await self._apply_readable_restrictions(file)

    async def _apply_readable_restrictions(self, file: _ConfigFile) -> None:
        """Reload without the unreadable settings files, and stop the agents whose entries are gone or have changed.

        Nothing starts or restarts, since a skipped file may forbid it. Raises OSError or ValueError if the loaded file
        itself is the invalid one.
        """
        async with file.reading:
            entries, _ = await asyncio.to_thread(read_config, file.path, skips_unreadable=True)
            # Keep the denials that came from the unreadable file, or their absence would look like a change.
            for name in entries.keys() & file.served.keys():
                entries[name].denied_tools |= file.served[name].denied_tools
            self._withdraw_changed(file, entries)

    def _withdraw_changed(self, file: _ConfigFile, entries: dict[str, Entry]) -> None:
        for name in [name for name, entry in file.served.items() if entries.get(name) != entry]:
            del file.served[name]
            self._agents.unregister_agent(name)

    def _apply(self, file: _ConfigFile, entries: dict[str, Entry], left_out: dict[str, str]) -> None:
        """Make the registered agents match `entries`, and log the problems that are new."""
        self._withdraw_changed(file, entries)
        for name in [name for name in entries if name not in file.served]:
            try:
                self._register(name, entries[name])
                file.served[name] = entries[name]
            except (ImportError, ValueError) as cause:
                left_out[name] = str(cause)

        for name, reason in sorted(left_out.items() - file.left_out.items()):
            logger.warning("The entry %r of %s is skipped: %s", name, file.path, printable(reason))
        warnings = {(name, each) for name, entry in entries.items() for each in entry.warnings}
        for name, warning in sorted(warnings - file.warnings):
            logger.warning("In the entry %r of %s, %s", name, file.path, printable(warning))
        file.left_out = left_out
        file.warnings = warnings

    def _register(self, name: str, entry: Entry) -> None:
        """Create and register the agent for an entry. Raises ImportError, ValueError."""
        if name in self._agents.list_agents():
            raise ValueError("this member has another agent of that name")

        # Redact secrets from logs and errors, but leave the program's name legible even if it contains one.
        mask = Mask(entry.secrets).keeping_program(entry.program)
        if entry.url:
            mask.cover_http_logs()
        if entry.url and entry.allow is None:
            # The URL may be a gateway of this same mesh, whose permissions every member could then use. This header
            # lets such a gateway recognize and reject the request.
            salt = randomness.token(8).hex()  # makes the header differ for each entry, so outsiders cannot match them
            # This is a function because the mesh's id is known only once the member has joined. `Entry` ignores the
            # field in comparisons, so setting it does not look like a change at the next reload.
            entry.own_headers = lambda: {MARK_HEADER: mark_of(self._agents.mesh_id, salt)}

        if entry.type == "a2a":
            from peercore.mesh.servers.http_a2a import HttpA2aAgent

            agent: Agent = HttpA2aAgent(name, entry, mask, lambda: self._members.own.name)
        else:
            agent = _mcp_agent(name, entry, mask, self._agents.host.withdrawals())
        agent.spread = entry.spread  # whether calls may be load balanced over equal agents on other members
        agent.mask = mask
        self._agents.register_agent(name, agent, allow=entry.allow)


def _absolute(path: str | os.PathLike[str]) -> Path:
    return Path(os.path.abspath(user_path("path", path)))


def _mcp_agent(name: str, entry: Entry, mask: Mask, withdrawals: set[asyncio.Task[Any]]) -> Agent:
    """Return the agent for an MCP entry. Its processes start only after the tasks in `withdrawals` have finished."""
    if entry.url:
        from peercore.mesh.servers.http_mcp import HttpConnection
    schemas: dict[str, Any] = {}
    is_guarded = entry.limits_tools or entry.timeout or entry.start_timeout or entry.secrets

    async def start_process() -> Connection:
        if ending := [each for each in withdrawals if not each.done()]:  # a predecessor may hold a lock or a port
            await asyncio.wait(ending)
        return await Process.start(name, entry.command, Launch(entry.env, entry.cwd, mask))

    async def connect() -> Connection:
        try:
            inner = HttpConnection(entry, schemas) if entry.url else await start_process()
        except (OSError, ValueError, ImportError) as error:  # the last two come from an invalid proxy setting
            raise OSError(mask(str(error))) from None
        return Guarded(name, inner, entry, mask) if is_guarded else inner

    make = SharedAgent if entry.shared else StdioAgent
    # `runs_twice` says that two connections can be open at once. A URL allows that, but a process may hold a lock.
    return make(name, connect, Roots(entry.roots), start_timeout=entry.start_timeout, runs_twice=bool(entry.url))
