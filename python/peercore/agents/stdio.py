"""Runs an external MCP server as an agent, and supervises its processes.

A stdio server is written for one client, but an agent has many callers. Calls therefore go through one *shared
process*, whose client is this node (stdio_client.py) and which is restarted if it exits. Each session gets a process
of its own (stdio_session.py). The JSON passes through, so no SDK is needed.

`Host` creates this agent for a command, and mesh/servers/ for an entry of a configuration file.
"""

from __future__ import annotations

import asyncio
import json
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from peercore.agents import rpc, stdio_session
from peercore.agents.access import logger
from peercore.agents.agent import Agent
from peercore.agents.connection import Connect, Connection
from peercore.agents.process import poll
from peercore.agents.roots import Roots
from peercore.agents.rpc import Interrupted, Refused, RpcError
from peercore.agents.session import Session
from peercore.agents.stdio_client import NotSent, StdioClient
from peercore.agents.stream import StreamClosed
from peercore.base import clock
from peercore.base.attempts import Attempts
from peercore.base.backoff import backoff_delay
from peercore.base.waiting import end_task, is_set_within

START_TIMEOUT_S = 60.0  # `npx` and `uvx` download first
_STABLE_S = 10.0
"""A process that ends sooner is started again with back-off, or by the next call."""
_MAX_RESTART_DELAY_S = 30.0
_MIN_LIST_INTERVAL_S = 1.0
_MAX_LIST_INTERVAL_S = 60.0
_MIN_DISCOVER_DELAY_S = 10.0
_MAX_DISCOVER_DELAY_S = 600.0
_ROOM_WAIT_S = 5.0
"""How long a new session waits for the shared process: for its tools, and for its calls to end."""


class StdioAgent(Agent):
    """An MCP server. Each session has a process of its own, and calls outside a session share one.

    A server may lock its files or hold a port, so that only one process of it can run. Therefore the shared process
    gives way to a session, and a process starts only when those that are ending have ended.
    For a server over HTTP, a session with it takes the place of a process.
    """

    kind = "mcp"

    def __init__(
        self, name: str, connect: Connect, roots: Roots, *, start_timeout: float | None = None, runs_twice: bool = False
    ) -> None:
        super().__init__(name)
        self._open = connect
        self._roots = roots
        self._start_timeout = start_timeout or START_TIMEOUT_S
        self._processes: list[Connection] = []
        self._shared: StdioClient | None = None
        # A second process without a handshake, for requests whose client capabilities `_shared` would ignore.
        self._stateless: StdioClient | None = None
        self._waiters: list[asyncio.Future[StdioClient | str]] = []  # get the next process, or why there is none
        self._wanted = asyncio.Event()  # set when a call needs the shared process; cuts the backoff short
        self._starting = asyncio.Lock()
        self._sessions: dict[Session, Connection | None] = {}
        self._calls = 0
        self._shared_was_used = False  # if it has had calls, it may hold their state
        self._allows_second_process = runs_twice  # whether two are known to run at the same time
        self._discover_at = 0.0  # when `_stateless` may be tried next
        self._discoveries = Attempts(_MIN_DISCOVER_DELAY_S, _MAX_DISCOVER_DELAY_S)
        self._start_duration_s = 0.0
        self._digests: dict[str, int] = {}  # a hash of each list, to detect changes

    # -- processes

    async def _start(self) -> Connection:
        """Return a new process. Raises OSError."""
        await self._wait_for_stopping_processes()
        self._processes.append(process := await self._open())
        return process

    async def _wait_for_stopping_processes(self) -> None:
        self._processes = [each for each in self._processes if not (each.ending and each.ending.done())]
        if endings := [each.ending for each in self._processes if each.ending]:
            await asyncio.wait(endings)

    async def _connect(self, handshake: Callable[[StdioClient], Awaitable[None]], timeout: float) -> StdioClient:
        """Return the client of a new process that takes requests. Raises OSError, RpcError."""
        client = StdioClient(self.name, await self._start())
        try:
            await asyncio.wait_for(handshake(client), timeout)
        except BaseException as error:
            client.close()
            if isinstance(error, TimeoutError):
                raise Interrupted(
                    f"no response to initialize within {timeout:g} s{client.process.stderr_tail()}"
                ) from None
            raise
        return client

    async def _connect_second(self, handshake: Callable[[StdioClient], Awaitable[None]]) -> StdioClient | None:
        """Try to start an additional process. Return None if it fails, or hangs as if it were waiting for a lock."""
        shared = self._shared
        try:
            client = await self._connect(handshake, _ROOM_WAIT_S + 2 * self._start_duration_s)
        except OSError, RpcError:
            return None
        self._allows_second_process = shared is not None and shared.process.ending is None
        return client

    async def _evict_offline_sessions(self) -> None:
        """End the sessions of offline callers if their processes prevent another from starting.

        Such a caller may have been killed, while its process here still holds the server's lock or port.
        """
        if self._allows_second_process:
            return
        if not any(process and session.is_away() for session, process in self._sessions.items()):
            return
        if second := await self._connect_second(StdioClient.initialize):
            second.close()
            return

        for session, process in list(self._sessions.items()):
            if process and session.is_away():
                session.close(f"the agent {self.name!r} was assigned to another caller while the link was down")
                process.stop()

    def _lock_hint(self) -> str:
        """Return what to add to the reason why a process has not started."""
        is_running = not self._allows_second_process and any(each.ending is None for each in self._processes)
        return "; another caller has a process of it, and the server may allow only one" if is_running else ""

    # -- the shared process

    async def run(self) -> None:
        """Keep the shared process running, but do not start it beside a session unless a call needs it."""
        self._wanted = asyncio.Event()
        self._starting = asyncio.Lock()
        attempts = Attempts(0.2, _MAX_RESTART_DELAY_S, stable_s=_STABLE_S)
        try:
            while True:
                was_preempted = False
                try:
                    was_preempted = await self._run_shared(attempts.succeeded)
                except (OSError, RpcError) as error:
                    self._on_failed_start(str(error))
                delay = _MAX_RESTART_DELAY_S if was_preempted else attempts.next_delay()
                while not await is_set_within(self._wanted, delay) and self._sessions:
                    delay = _MAX_RESTART_DELAY_S
        finally:
            self._wake(f"the agent {self.name!r} has been withdrawn")
            if self._stateless is not None:
                self._stateless.close()
            await self._wait_for_stopping_processes()

    async def _run_shared(self, on_started: Callable[[], None]) -> bool:
        """Run one shared process until it ends. Return True if it was stopped to make room for a session."""
        async with self._starting:
            await self._evict_offline_sessions()
            began = clock.monotonic()
            client = self._shared = await self._connect(StdioClient.initialize, self._start_timeout)
        self._start_duration_s = clock.monotonic() - began
        self._shared_was_used = bool(self._waiters)
        self._discover_at = 0.0

        following = asyncio.create_task(self._follow_tools(client))
        on_started()
        self.set_failure("")
        self._wake(client)

        try:
            await asyncio.wait([client.reading])
        finally:
            was_preempted = self._shared is None  # `_make_room` has cleared it
            self._shared = None
            client.close()
            await end_task(following)
        if not was_preempted:
            logger.warning("Starting a new process, as %s", await client.process.cause())
        return was_preempted

    def _on_failed_start(self, reason: str) -> None:
        reason += self._lock_hint()
        self.set_failure(reason)
        self._wake(f"the agent {self.name!r} cannot start: {self.failure}")
        self.set_tools(self.tools if self._sessions else [])

    async def _follow_tools(self, client: StdioClient) -> None:
        """Keep the list of tools current.

        Few servers report changes, so the list is read after calls and notifications, and polled with backoff
        otherwise.
        """
        idle_polls = 0
        while True:
            client.tools_may_differ.clear()
            await self._read_lists(client)
            await asyncio.sleep(_MIN_LIST_INTERVAL_S)
            delay = backoff_delay(idle_polls, _MIN_LIST_INTERVAL_S, _MAX_LIST_INTERVAL_S)
            idle_polls = 0 if await is_set_within(client.tools_may_differ, delay) else idle_polls + 1

    async def _read_lists(self, client: StdioClient) -> None:
        """Announce only real changes: some servers send `list_changed` whenever they are asked for a list."""
        kinds = client.changed_lists - {"tools"}
        client.changed_lists = set()
        for kind in ("tools", *kinds):
            items = await client.read_list(kind)
            if kind == "tools":
                names = [name for each in items or () if isinstance(name := each.get("name"), str)]
                self.set_tools(self.tools if items is None else list(filter(str.isprintable, names)))
            if items is not None and self._digests.get(kind) != (digest := hash(repr(items))):
                self._digests[kind] = digest
                self.note_change()

    def _wake(self, outcome: StdioClient | str) -> None:
        """Give the waiting calls the new shared process, or the reason why there is none."""
        self._wanted.clear()
        while self._waiters:
            if not (waiter := self._waiters.pop(0)).done():
                waiter.set_result(outcome)

    # -- calls

    async def call(self, method: str, params: Any) -> Any:
        """Send a request to the shared process. If that had already ended, retry once with the next one."""
        params = rpc.mcp_params(params)
        self._roots.screen({"params": params})
        self._calls += 1
        try:
            with suppress(NotSent):
                return await self._request(method, params)
            return await self._request(method, params)
        finally:
            self._calls -= 1

    async def _running_shared(self) -> StdioClient:
        """Return the shared process's client, and have it started if necessary. Raises Refused."""
        if self._shared is not None and self._shared.process.ending is None:
            return self._shared
        waiter: asyncio.Future[StdioClient | str] = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        self._wanted.set()
        if isinstance(outcome := await waiter, str):
            raise Refused(rpc.INTERNAL_ERROR, outcome)
        return outcome

    async def _request(self, method: str, params: dict[str, Any]) -> Any:
        shared = await self._running_shared()
        self._shared_was_used = True
        try:
            client = await self._stateless_client(shared) if shared.would_lose_capabilities(params) else shared
            return await client.request(method, params)
        finally:
            shared.tools_may_differ.set()

    async def _stateless_client(self, shared: StdioClient) -> StdioClient:
        """Return a client without a handshake, or `shared` if the server needs one or allows only one process."""

        async def discover(client: StdioClient) -> None:
            is_stateless = await client.discover()
            if is_stateless is False:  # only the server's own response is final; None is retried later
                self._discover_at = math.inf
            if not is_stateless:
                raise Interrupted("it needs the handshake")
            self._discoveries.succeeded()

        async with self._starting:
            if self._stateless is None or self._stateless.process.ending:
                is_due = clock.monotonic() >= self._discover_at
                self._stateless = await self._connect_second(discover) if is_due else None
                if is_due and self._stateless is None:
                    self._discover_at = max(self._discover_at, clock.monotonic() + self._discoveries.next_delay())
            return self._stateless or shared

    def encode(self, result: Any, encode: Callable[[Any], bytes] = rpc.encode) -> bytes:
        """Return a result's JSON, with null for NaN and the infinities, as JavaScript writes them."""
        with suppress(Interrupted):
            return super().encode(result, encode)
        return super().encode(json.loads(json.dumps(result), parse_constant=lambda _: None))

    # -- sessions

    async def serve(self, session: Session) -> None:
        """Connect the session to a new process, until either ends. Raises Refused with the reason."""
        self._sessions[session] = None
        try:
            await self._make_room()
            process = self._sessions[session] = await self._start()
            await stdio_session.relay(session, process, self._roots)
        except StreamClosed:  # which is an OSError too
            raise
        except OSError as error:
            raise Refused(rpc.INTERNAL_ERROR, f"the agent {self.name!r} cannot start: {error}") from None
        finally:
            del self._sessions[session]

        cause = await process.cause()
        if not process.has_responded:
            cause += self._lock_hint()
        raise Refused(rpc.INTERNAL_ERROR, cause)

    async def _make_room(self) -> None:
        """End the shared process if it has no state to lose, or if no second process starts beside it."""
        async with self._starting:
            await self._evict_offline_sessions()
            if (shared := self._shared) is None or self._allows_second_process:
                return

            await is_set_within(self.started, _ROOM_WAIT_S)
            if self._shared_was_used:
                if second := await self._connect_second(StdioClient.initialize):
                    second.close()
                    return
                if not await poll(lambda: not self._calls, _ROOM_WAIT_S):
                    return
                logger.warning(
                    "Cannot start a second process of the agent %r, so its first is stopped to make room for a session",
                    self.name,
                )
            self._shared = None
            shared.process.stop()
