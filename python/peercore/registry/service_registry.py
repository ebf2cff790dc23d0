"""`ServiceRegistry`, the persistent list of agents that the processes of one host share.

This module is the public interface, which is compatible with v1.2. It validates arguments, and delegates to
`AgentTable` for the agents and to `BackgroundSaves` for writing the file.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Optional
lazy from pathlib import Path

from peercore.base.monitored import monitored
from peercore.base.owners import make_folder
from peercore.base.paths import user_path
from peercore.compat import check_compat
from peercore.registry.agent_table import AgentTable
from peercore.registry.background_saves import BackgroundSaves, Task, on_event_loop, others_on
from peercore.registry.listing_stamp import UNSEEN_CHANGE_S, ListingStamp
from peercore.registry.service_info import MAX_CLOCK_SKEW_S, ServiceInfo, alive_at, copied, text, text_or_none, texts

DEFAULT_DATA_DIR = "data/agents"
"""Relative to the working folder, as in v1.2."""


@monitored
class ServiceRegistry:
    """The agents of one host by id, kept in the file ``<data_dir>/registry.json``.

    The registry is thread-safe, and is not bound to an event loop. Queries return agents in the order in which they
    were registered.

    A change takes effect in memory at once. With `auto_save`, a method that registers, changes or removes an agent
    returns when the change is in the file. The exception is a synchronous method called on an event loop's thread,
    because it must not block the loop. The file is then written some milliseconds later, and at the latest when the
    interpreter exits. One such write can cover many changes. With more than 1,000 agents, a steady stream of changes
    gets ten writes at once, and then writes up to a second apart, unless `compat` is set. The heartbeat methods never
    wait for the file.

    A failed save is logged as an error, and ``get_stats()["save_error"]`` shows it until a save succeeds. The registry
    tries again at the next change, and when the interpreter exits. On a full disk, a timer retries too.

    Worker processes may share the folder. They exchange changes and heartbeats through shared memory, and each call
    first applies what the other workers have reported. The registry notices within 0.1 s when another process writes
    the file.

    A v1.2 process does not pick up the changes of other processes. If it overwrites them in the file, this registry's
    next save writes them again. That save also brings back an agent that the v1.2 process has removed.

    Parameters
    ----------
    data_dir
        The folder of the file. It is created if it is missing. The default is ``data/agents`` in the working directory.
    auto_save
        Write the file after each change, and read what other processes write to it. Heartbeats are written with the
        delay that `heartbeat` describes.
    max_clock_skew
        The seconds by which the heartbeat of a live agent may lie in the future.
    reject_naive
        Skip the agents in the file whose times have no UTC offset, instead of reading those times as UTC.
    copy_on_read
        Let all queries return copies. Otherwise, changing an agent in a returned list changes the registry.
    clock
        A function that returns the seconds since the epoch.
    compat
        ``"v1.2"`` selects v1.2's rule for whether an agent is alive, as described for `ServiceInfo.is_alive`. It
        also removes the pause between saves, because a v1.2 application does not call `flush` before it exits.

    Raises
    ------
    OSError
        The folder cannot be created.
    ValueError
        `data_dir` is the address of a server.

    Examples
    --------
    .. code-block:: python

        from peercore.services.registry import ServiceRegistry

        registry = ServiceRegistry("data/agents")
        registry.register("alice", "Alice", "http://127.0.0.1:8001", ["sum", "chat"])
        for agent in registry.find_by_capability("sum"):
            print(agent.entity_id)  # alice
    """

    def __init__(
        self,
        data_dir: Optional[str] = None,  # noqa: UP045
        auto_save: bool = True,
        *,
        max_clock_skew: float = MAX_CLOCK_SKEW_S,
        reject_naive: bool = False,
        copy_on_read: bool = False,
        clock: Callable[[], float] | None = None,
        compat: str | None = None,
    ) -> None:
        v1_2 = check_compat(compat)
        if not 0 <= max_clock_skew < math.inf:
            raise ValueError(f"max_clock_skew must be a number of seconds, not negative, got {max_clock_skew!r}")
        if clock is not None and not callable(clock):
            raise TypeError(f"clock must be callable, not {type(clock).__name__}")
        self.data_dir = Path(user_path("data_dir", data_dir or DEFAULT_DATA_DIR))
        self.data_file = self.data_dir / "registry.json"
        self.max_clock_skew = max_clock_skew
        self.copy_on_read = copy_on_read
        now = functools.partial(datetime.now, UTC) if clock is None else _time_of(clock)
        self._has_custom_clock = clock is not None
        make_folder(self.data_dir)
        self._table = AgentTable(self.data_file.absolute(), now, reject_naive=reject_naive)
        self._table.v1_2 = v1_2
        for other in others_on(self._table.path):
            other.wait()
        self._table.load()
        self._saves = BackgroundSaves(self._table, retries=auto_save, pauses=not v1_2)
        self.auto_save = auto_save
        self._table.report_unsaved()

    def __setattr__(self, name: str, value: Any) -> None:
        # `auto_save` is not a property, because `mock.patch.object` could not undo a change to one.
        if name in ("auto_save", "_auto_save") and hasattr(self, "_table"):
            super().__setattr__("auto_save", value)
            super().__setattr__("_auto_save", value)
            self._table.follows = bool(value)
        else:
            super().__setattr__(name, value)

    # -- changes

    def register(
        self,
        entity_id: str,
        name: str,
        endpoint: str,
        capabilities: list[str],
        solana_address: Optional[str] = None,  # noqa: UP045
    ) -> bool:
        """Register an agent. It replaces any earlier agent with the same id.

        Its ``registered_at`` and ``last_heartbeat`` are set to the current time. `endpoint` may be None.

        Returns
        -------
        bool
            False if the file could not be written. The agent is then registered only in memory. On an event loop, the
            call does not wait for the file, and returns True. With ``compat="v1.2"``, it always returns True.

        Raises
        ------
        TypeError
            An argument has the wrong type. The registry is not changed.
        """
        self._put(entity_id, name, endpoint, capabilities, solana_address)
        return self._changed() or self._table.v1_2

    async def register_async(
        self,
        entity_id: str,
        name: str,
        endpoint: str,
        capabilities: list[str],
        solana_address: Optional[str] = None,  # noqa: UP045
    ) -> bool:
        """Register an agent as `register` does, and wait until it is in the file.

        The result is False if the file could not be written. The agent is then registered only in memory.
        """
        self._put(entity_id, name, endpoint, capabilities, solana_address)
        return await self._saved()

    def unregister(self, entity_id: str) -> bool:
        """Remove an agent, and return whether it was registered."""
        removed = self._table.unregister(entity_id)
        if removed:
            self._changed()
        return removed

    async def unregister_async(self, entity_id: str) -> bool:
        """Remove an agent as `unregister` does, and wait until the file is written."""
        removed = self._table.unregister(entity_id)
        if removed:
            await self._saved()
        return removed

    def heartbeat(self, entity_id: str) -> bool:
        """Record that an agent is alive now, and return whether it is registered.

        Workers that share the directory see the heartbeat at once. It reaches the file about a second later, or at
        `flush`. With more than 100 agents, it may wait for half the time since the agent's previous heartbeat, up to
        15 s, and an agent's first heartbeat may wait 15 s. It is saved sooner if the file would otherwise show the
        agent as stale under the default timeout of 60 s.
        """
        found = self._table.heartbeat(entity_id)
        if found and not self._saves.heartbeats_unsaved and self._table.follows:
            self._saves.note_heartbeat()
        return found

    async def heartbeat_async(self, entity_id: str) -> bool:
        """Record a heartbeat as `heartbeat` does. This method does not wait for the file either."""
        return self.heartbeat(entity_id)

    def update_solana_address(self, entity_id: str, solana_address: str) -> bool:
        """Set an agent's Solana address, or clear it with None, and return whether the agent is registered.

        Raises
        ------
        TypeError
            The address is neither a string nor None.
        """
        found = self._table.set_address(entity_id, solana_address)
        if found:
            self._changed()
        return found

    async def update_solana_address_async(self, entity_id: str, solana_address: str) -> bool:
        """Set an agent's address as `update_solana_address` does, and wait until the file is written."""
        found = self._table.set_address(entity_id, solana_address)
        if found:
            await self._saved()
        return found

    def cleanup_stale(self, timeout_sec: int = 120) -> int:
        """Remove the agents that had no heartbeat in the last `timeout_sec` seconds, and return their number."""
        stale = self._select(False, timeout_sec)
        removed = self._table.remove_stale(stale) if stale else 0
        if removed:
            self._changed()
        return removed

    def _put(
        self, entity_id: str, name: str, endpoint: str, capabilities: list[str], solana_address: str | None
    ) -> None:
        now = self._table.now()
        info = ServiceInfo(
            text(entity_id, "entity_id"),
            text(name, "name"),
            text_or_none(endpoint, "endpoint"),
            texts(capabilities, "capabilities"),
            now,
            now,
            None if solana_address is None else text(solana_address, "solana_address"),
        )
        self._table.register(info)

    # -- queries

    def find_by_id(self, entity_id: str) -> Optional[ServiceInfo]:  # noqa: UP045
        """Return a copy of an agent, whether it is alive or not. An unknown id gives None."""
        info = self._table.get(entity_id)
        return None if info is None else copied(info)

    def find_by_capability(self, capability: str) -> list[ServiceInfo]:
        """Return the agents that have the capability and had a heartbeat in the last 60 s."""
        found = self._select(True, _ALIVE_S, capability)
        return list(map(copied, found)) if self.copy_on_read else found

    def _listing_stamp(self, capability: str) -> ListingStamp | None:
        """Return the stamp for the next `find_by_capability`, or None if the router has to search for each job."""
        if self._has_custom_clock or getattr(self.find_by_capability, "__func__", None) is not _OWN_FIND:
            return None
        changes = self._table.count_listing_changes()
        if not (found := self._table.select(True, _ALIVE_S, self.max_clock_skew, capability)):
            return None  # also if `is_alive` is overridden
        age = self._table.now() - min(info.last_heartbeat for info in found)
        holds_s = min(_ALIVE_S - age.total_seconds(), UNSEEN_CHANGE_S)  # callers can change the agents in place
        return ListingStamp(self._table.count_listing_changes, changes, holds_s)

    def find_endpoints(self, capability: str) -> dict[str, str]:
        """Return a dict from id to endpoint for the agents that `find_by_capability` returns."""
        return {info.entity_id: info.endpoint for info in self._select(True, _ALIVE_S, capability)}

    def list_all(self) -> list[ServiceInfo]:
        """Return all agents, whether they are alive or not."""
        return list(map(copied, self._table.all())) if self.copy_on_read else self._table.all()

    def list_alive(self, timeout_sec: int = 60) -> list[ServiceInfo]:
        """Return the agents that had a heartbeat in the last `timeout_sec` seconds."""
        found = self._select(True, timeout_sec)
        return list(map(copied, found)) if self.copy_on_read else found

    def get_stats(self) -> dict[str, Any]:
        """Return the numbers of agents and the state of the file.

        ``total_agents`` is the sum of ``alive_agents``, which had a heartbeat in the last 60 s, and ``stale_agents``.
        ``data_file`` is the file's path, and ``data_file_exists`` says whether it exists. ``save_error`` says why the
        last save failed, and is None if it succeeded.
        """
        stale = len(self._select(False, _ALIVE_S))
        agents = max(stale, len(self._table))  # another thread may have removed some since
        return {
            "total_agents": agents,
            "alive_agents": agents - stale,
            "stale_agents": stale,
            "data_file": str(self.data_file),
            "data_file_exists": self.data_file.exists(),
            "save_error": self._table.save_error,
        }

    def _select(self, alive: bool, timeout_sec: int, *capability: str) -> list[ServiceInfo]:
        """Return the living agents or the stale ones; if a capability is given, those that have it."""
        found = self._table.select(alive, timeout_sec, self.max_clock_skew, *capability)
        if found is not None:
            return found
        # A caller has overridden `is_alive`, or assigned a value of another type.
        now = self._table.now()
        agents = self._table.all()
        agents = [info for info in agents if not capability or capability[0] in info.capabilities]
        return [info for info in agents if self._is_alive(info, now, timeout_sec) == alive]

    def _is_alive(self, info: ServiceInfo, now: datetime, timeout_sec: int) -> bool:
        if getattr(info.is_alive, "__func__", None) is _OWN_IS_ALIVE:
            return alive_at(info, now, timeout_sec, self.max_clock_skew, self._table.v1_2)
        return bool(info.is_alive(timeout_sec))  # an override, with no argument that v1.2 does not have

    # -- the file

    def force_save_sync(self) -> bool:
        """Write the file now, even without `auto_save`, and return whether that succeeded.

        The call blocks until the file is written, also on an event loop's thread.
        """
        return self._saves.save_now()

    async def force_save(self) -> bool:
        """Write the file now, even without `auto_save`, and return whether that succeeded.

        The call does not block the event loop.
        """
        return await self._saves.run(Task.SAVE)

    async def reload(self) -> bool:
        """Wait for the saves in progress, then forget all agents and read the file again. The result is True.

        Without `auto_save`, the changes that you have not saved are lost.
        """
        for other in others_on(self._table.path):
            await other.run(Task.WAIT)
        await self._saves.run(Task.RELOAD)
        return True

    def flush(self) -> bool:
        """Wait for the saves in progress, and save any unsaved heartbeats and any changes whose save failed.

        The result says whether the file has all of these changes. Without `auto_save`, changes start no saves, so use
        `force_save_sync` instead. The registry also flushes when the interpreter exits.
        """
        return self._saves.flush()

    def _changed(self) -> bool:
        """Save after a change if `auto_save` is on, without blocking an event loop. Return False if the save failed."""
        if not self.auto_save:
            return True
        if on_event_loop():
            self._saves.submit(Task.SAVE_SOON)
            return True
        # `save_now` also returns False if it had to leave the save to the background, which is no failure.
        return self._saves.save_now() or self._table.save_error is None

    async def _saved(self) -> bool:
        return not self.auto_save or await self._saves.run(Task.SAVE)

    # -- state, under v1.2's private names

    @property
    def _data_dir(self) -> Path:
        return self.data_dir

    @property
    def _data_file(self) -> Path:
        return self.data_file

    def _load_from_disk(self) -> None:
        self._saves.load_now()

    async def _save_to_disk(self) -> bool:
        return await self.force_save()

    def _save_to_disk_sync(self) -> bool:
        return self.force_save_sync()

    @property
    def _services(self) -> dict[str, ServiceInfo]:
        """The agents by id, live."""
        return self._table.services

    @_services.setter
    def _services(self, agents: dict[str, ServiceInfo]) -> None:
        agents = dict(agents)  # they may be the live ones
        with self._table.lock:
            self._table.services.clear()
            self._table.services.update(agents)

    @property
    def _lock(self) -> Any:
        """The reentrant lock that guards `_services`. It is not held while the file is written."""
        return self._table.lock

    def __repr__(self) -> str:
        failed = " save failed" if self._table.save_error is not None else ""
        return f"<{type(self).__name__} agents={len(self._table)} file={str(self.data_file)!r}{failed}>"


_OWN_FIND = ServiceRegistry.find_by_capability
_OWN_IS_ALIVE = ServiceInfo.is_alive
_ALIVE_S = 60


def _time_of(clock: Callable[[], float]) -> Callable[[], datetime]:
    return lambda: datetime.fromtimestamp(clock(), UTC)
