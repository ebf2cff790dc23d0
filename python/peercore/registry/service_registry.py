"""v1.2's `ServiceRegistry`: the agents that this node knows, and the file in which they survive it."""

from __future__ import annotations

import asyncio
import functools
import math
from collections.abc import Callable
from datetime import datetime, timezone
from typing import Any, Optional

from peercore.base.monitored import monitored
from peercore.base.paths import user_path
from peercore.compat import check_compat
from peercore.registry.agent_table import AgentTable
from peercore.registry.background_saves import BackgroundSaves, Task, others_on
from peercore.registry.service_info import MAX_CLOCK_SKEW_S, ServiceInfo, alive_at, copied, text, texts

DEFAULT_DATA_DIR = "data/agents"
"""Relative to the working folder, as in v1.2."""


@monitored
class ServiceRegistry:
    """The agents of a node by id, in order of arrival, kept in ``<data_dir>/registry.json``.

    Thread-safe; bound to no event loop. Changes are in memory at once. The ``_async`` methods return when the file has
    them; the others too, except on an event loop's thread, which they do not block: there the file follows some
    milliseconds later, one write for many changes, and at the latest when the interpreter ends. A save that
    fails is logged at ERROR and shows in `get_stats()["save_error"]` until one succeeds; the next change and the
    interpreter's end try again, and on a full disk so does a timer.

    Worker processes may share the folder. They tell each other of changes and heartbeats through shared memory, and
    every call first takes those over. What other processes write to the file is taken over within 0.1 s. A v1.2
    process takes over nothing: what it overwrites, this one writes again with its next save, and what it removes comes
    back with it.

    Parameters
    ----------
    data_dir
        Created if it is missing. Default: ``data/agents`` in the working directory.
    auto_save
        Write the file after each change (for heartbeats about once a second) and follow other processes' writes.
    max_clock_skew
        Seconds that a heartbeat may lie in the future.
    reject_naive
        Skip agents in the file whose times have no offset, instead of reading them as UTC.
    copy_on_read
        Queries return copies. Otherwise changing a returned agent changes the registry.
    clock
        Returns epoch seconds.
    compat
        "v1.2" uses v1.2's `is_alive`.

    Raises
    ------
    OSError
        If the folder cannot be made.
    ValueError
        If `data_dir` is the address of a server.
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
        from pathlib import Path  # slow to import, and most distributed registries have no local one

        self.data_dir = Path(user_path("data_dir", data_dir or DEFAULT_DATA_DIR))
        self.data_file = self.data_dir / "registry.json"
        self.max_clock_skew = max_clock_skew
        self.copy_on_read = copy_on_read
        now = functools.partial(datetime.now, timezone.utc) if clock is None else _time_of(clock)
        self.data_dir.mkdir(parents=True, exist_ok=True)
        self._table = AgentTable(self.data_file.absolute(), now, reject_naive=reject_naive)
        self._table.v1_2 = v1_2
        for other in others_on(self._table.path):
            other.wait()
        self._table.load()
        self._saves = BackgroundSaves(self._table, retries=auto_save)
        self.auto_save = auto_save

    def __setattr__(self, name: str, value: Any) -> None:
        # No property, because `mock.patch.object` could not undo a change of one.
        super().__setattr__(name, value)
        if name == "auto_save" and hasattr(self, "_table"):
            self._table.follows = bool(value)

    # -- changes

    def register(
        self,
        entity_id: str,
        name: str,
        endpoint: str,
        capabilities: list[str],
        solana_address: Optional[str] = None,  # noqa: UP045
    ) -> bool:
        """Put an agent in, in the place of one with its id; both its times are now. Returns True.

        Raises TypeError, with nothing changed, for a value that is not of the type above.
        """
        self._put(entity_id, name, endpoint, capabilities, solana_address)
        self._changed()
        return True

    async def register_async(
        self,
        entity_id: str,
        name: str,
        endpoint: str,
        capabilities: list[str],
        solana_address: Optional[str] = None,  # noqa: UP045
    ) -> bool:
        """`register`, and wait until it is in the file: False if it could not be saved. Then it is in memory only."""
        self._put(entity_id, name, endpoint, capabilities, solana_address)
        return await self._saved()

    def unregister(self, entity_id: str) -> bool:
        """Take an agent out; False if there is none of this id."""
        removed = self._table.unregister(entity_id)
        if removed:
            self._changed()
        return removed

    async def unregister_async(self, entity_id: str) -> bool:
        """`unregister`, and wait until the file is written."""
        removed = self._table.unregister(entity_id)
        if removed:
            await self._saved()
        return removed

    def heartbeat(self, entity_id: str) -> bool:
        """Note that an agent is alive now; False if there is none of this id. In the file about a second later."""
        found = self._table.heartbeat(entity_id)
        if found and not self._saves.heartbeats_unsaved and self._table.follows:
            self._saves.note_heartbeat()
        return found

    async def heartbeat_async(self, entity_id: str) -> bool:
        """`heartbeat`; does not wait."""
        return self.heartbeat(entity_id)

    def update_solana_address(self, entity_id: str, solana_address: str) -> bool:
        """Set an agent's address; False if there is no agent of this id. Raises TypeError for what is no text."""
        found = self._table.set_address(entity_id, solana_address)
        if found:
            self._changed()
        return found

    async def update_solana_address_async(self, entity_id: str, solana_address: str) -> bool:
        """`update_solana_address`, and wait until the file is written."""
        found = self._table.set_address(entity_id, solana_address)
        if found:
            await self._saved()
        return found

    def cleanup_stale(self, timeout_sec: int = 120) -> int:
        """Take out the agents without a heartbeat in the last `timeout_sec` seconds; how many those were."""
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
            text(endpoint, "endpoint"),
            texts(capabilities, "capabilities"),
            now,
            now,
            None if solana_address is None else text(solana_address, "solana_address"),
        )
        self._table.register(info)

    # -- queries

    def find_by_id(self, entity_id: str) -> Optional[ServiceInfo]:  # noqa: UP045
        """Return a copy of an agent, alive or not; None if there is none of this id."""
        info = self._table.get(entity_id)
        return None if info is None else copied(info)

    def find_by_capability(self, capability: str) -> list[ServiceInfo]:
        """Return the agents that can do `capability` and have been heard in the last 60 s, in order of arrival."""
        found = self._select(True, _ALIVE_S, capability)
        return list(map(copied, found)) if self.copy_on_read else found

    def find_endpoints(self, capability: str) -> dict[str, str]:
        """Return id -> endpoint of those that `find_by_capability` returns."""
        return {info.entity_id: info.endpoint for info in self._select(True, _ALIVE_S, capability)}

    def list_all(self) -> list[ServiceInfo]:
        """Return all agents, alive or not, in order of arrival."""
        return list(map(copied, self._table.all())) if self.copy_on_read else self._table.all()

    def list_alive(self, timeout_sec: int = 60) -> list[ServiceInfo]:
        """Return the agents heard in the last `timeout_sec` seconds, in order of arrival."""
        found = self._select(True, timeout_sec)
        return list(map(copied, found)) if self.copy_on_read else found

    def get_stats(self) -> dict[str, Any]:
        """Return `total_agents`, `alive_agents`, `stale_agents` (int), `data_file` (str), `data_file_exists` (bool).

        And `save_error`: why the last save failed (str), None when it did not.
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
        now, agents = self._table.now(), self._table.all()
        agents = [info for info in agents if not capability or capability[0] in info.capabilities]
        return [info for info in agents if self._is_alive(info, now, timeout_sec) == alive]

    def _is_alive(self, info: ServiceInfo, now: datetime, timeout_sec: int) -> bool:
        if getattr(info.is_alive, "__func__", None) is _OWN_IS_ALIVE:
            return alive_at(info, now, timeout_sec, self.max_clock_skew, self._table.v1_2)
        return bool(info.is_alive(timeout_sec))  # an override, with no argument that v1.2 does not have

    # -- the file

    def force_save_sync(self) -> bool:
        """Write the file now, whatever `auto_save` says, and wait, also on a loop's thread; whether it worked."""
        return self._saves.save_now()

    async def force_save(self) -> bool:
        """Write the file now, whatever `auto_save` says; whether it worked. The loop goes on meanwhile."""
        return await self._saves.run(Task.SAVE)

    async def reload(self) -> bool:
        """Forget all agents and read the file again, after what is being saved. Returns True.

        What was not to be saved (`auto_save` False) is gone then.
        """
        for other in others_on(self._table.path):
            await other.run(Task.WAIT)
        await self._saves.run(Task.RELOAD)
        return True

    def flush(self) -> bool:
        """Wait for the saves in progress, save heartbeats and what failed; whether the file has every change.

        Under `auto_save` False there are none. The interpreter does the same when it ends.
        """
        return self._saves.flush()

    def _changed(self) -> None:
        if not self.auto_save:
            return
        if _on_event_loop():
            self._saves.submit(Task.SAVE)
        else:
            self._saves.save_now()

    async def _saved(self) -> bool:
        return not self.auto_save or await self._saves.run(Task.SAVE)

    # -- state, under v1.2's private names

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
        """What guards them: a reentrant lock. No save holds it."""
        return self._table.lock

    def __repr__(self) -> str:
        failed = " save failed" if self._table.save_error is not None else ""
        return f"<{type(self).__name__} agents={len(self._table)} file={str(self.data_file)!r}{failed}>"


_OWN_IS_ALIVE = ServiceInfo.is_alive
_ALIVE_S = 60


def _time_of(clock: Callable[[], float]) -> Callable[[], datetime]:
    return lambda: datetime.fromtimestamp(clock(), timezone.utc)


def _on_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
