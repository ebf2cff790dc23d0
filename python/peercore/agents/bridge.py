"""Keeps an MCP host connected to a remote agent across outages.

A host runs one of the CLI's ``connect`` commands as a stdio server, and expects that server to stay available.
`Bridge` therefore reopens a lost session, with exponential backoff. It does the I/O and the timing, while the state
machine `HostSession` decides what to send, replay or fail.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from peercore.agents import rpc
from peercore.agents.access import logger
from peercore.agents.host_session import HostSession
from peercore.agents.rpc import Refused, RpcError, Unreachable
from peercore.agents.stream import Stream, StreamClosed
from peercore.base import clock
from peercore.base.attempts import Attempts
from peercore.base.waiting import end_task

_HANDSHAKE_TIMEOUT_S = 60.0  # `npx` and `uvx` download first
_STABLE_S = 10.0
"""A session that ends sooner counts as a failed attempt."""
_MAX_DELAY_S = 5.0
_MAX_DELAY_FOR_REQUESTS_S = 1.0  # the reconnection delay is cut to this while requests are waiting


class Bridge:
    """Acts as the host's MCP server. Write to it with `send`, read from it with `receive`, and await `run`.

    Parameters
    ----------
    open_session
        Returns a new session with the agent, or raises RpcError.
    """

    def __init__(self, open_session: Callable[[], Awaitable[Stream]]) -> None:
        self._open_session = open_session
        self._host = HostSession()
        self._changed = asyncio.Event()
        self._was_open = False  # whether any session has been opened
        self._has_failed = False  # whether the current outage has been logged
        self._has_ended = False

    @property
    def unanswered(self) -> int:
        """How many requests wait for a response."""
        return self._host.unanswered

    async def send(self, line: bytes) -> None:
        """Accept a message from the host. Waits while the buffers are full."""
        await self._until(self._host.has_room)
        self._host.from_host(line, clock.monotonic())
        self._notify()

    def end_input(self) -> None:
        """Make `run` return once all requests have their response."""
        self._host.end_input()
        self._notify()

    async def receive(self) -> bytes | None:
        """Return the next message for the host; None after the last."""
        await self._until(lambda: self._host.to_host or self._has_ended)
        self._notify()
        return self._host.to_host.popleft() if self._host.to_host else None

    async def run(self) -> None:
        """Keep a session open until the end of the input.

        Raises ConnectionError if the agent was never reached, or if requests have failed and it has not returned since.
        """
        host = self._host
        connecting = asyncio.create_task(self._keep_session())
        connecting.add_done_callback(lambda _: self._notify())
        try:
            while not connecting.done():
                has_tried_to_connect = self._was_open or self._has_failed
                if host.is_done() and has_tried_to_connect:
                    break
                if (deadline := host.next_deadline()) is None:
                    await self._changed.wait()
                elif deadline > clock.monotonic():
                    await self._until(
                        lambda: connecting.done() or host.next_deadline() is None, deadline - clock.monotonic()
                    )
                else:
                    host.expire(clock.monotonic())
                    self._notify()

            if connecting.done():
                connecting.result()
                host.expire(float("inf"))  # no session will follow, so fail every waiting request
            failure = host.failure if self._was_open else host.outage
            if failure:
                raise ConnectionError(failure)
        finally:
            await end_task(connecting)
            self._has_ended = True
            self._notify()

    async def _keep_session(self) -> None:
        """Reopen the session whenever it ends. Return only for a permanent refusal before the first session."""
        host = self._host
        attempts = Attempts(0.05, _MAX_DELAY_S, stable_s=_STABLE_S)
        while True:
            try:
                stream = await self._open_session()
            except RpcError as error:
                if not self._was_open and _is_permanent(error):
                    return host.on_loss(error.message, clock.monotonic())
                self._on_loss(error.message)
                delay = attempts.next_delay()
            else:
                self._was_open = True
                attempts.succeeded()
                self._on_loss(await self._relay(stream))
                delay = attempts.next_delay()
                await self._until(host.is_wanted)

            await asyncio.sleep(min(delay, _MAX_DELAY_FOR_REQUESTS_S))
            # A waiting request skips the rest of the delay.
            await self._until(lambda: host.next_deadline() is not None, max(delay - _MAX_DELAY_FOR_REQUESTS_S, 0))

    def _on_loss(self, reason: str) -> None:
        if not self._has_failed:
            logger.warning("The agent is not available; retrying: %s", reason)
        self._has_failed = True
        self._host.on_loss(reason, clock.monotonic())
        self._notify()

    async def _relay(self, stream: Stream) -> str:
        """Pass messages both ways, and return why the session has ended."""
        host = self._host

        def check_handshake() -> None:
            if host.outage:
                stream.close(f"its server has not responded to the handshake within {_HANDSHAKE_TIMEOUT_S:g} s")

        host.on_open()
        timer = asyncio.get_running_loop().call_later(_HANDSHAKE_TIMEOUT_S, check_handshake)
        feeding = asyncio.create_task(self._forward_to_agent(stream))
        try:
            while True:
                self._notify()
                await self._until(lambda: not host.to_host)  # backpressure from a host that does not read
                host.from_agent(await stream.receive())
                if self._has_failed and not host.outage:  # a session also opens if its server then fails to start
                    logger.warning("The agent is available")
                    self._has_failed = False
        except (StreamClosed, RpcError) as error:
            return str(error)
        finally:
            timer.cancel()
            feeding.cancel()
            stream.close()

    async def _forward_to_agent(self, stream: Stream) -> None:
        with suppress(StreamClosed):  # `_relay` reports it
            while True:
                await self._until(self._host.has_next)
                if not stream.can_send():  # a request that is still queued survives the loss of the session
                    await stream.wait_for_change()
                    continue
                if (data := self._host.take_next()) is not None:
                    try:
                        await stream.send(data)
                    except ValueError as error:  # rewriting its id has pushed the message over the size limit
                        stream.close(str(error))
                self._notify()

    def _notify(self) -> None:
        """Wake every task that is waiting for a change of state."""
        self._changed.set()
        self._changed.clear()

    async def _until(self, condition: Callable[[], object], timeout: float | None = None) -> None:
        """Wait until the condition holds. A timeout ends the wait without an error."""
        if timeout is not None:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._until(condition), timeout)
            return
        while not condition():
            await self._changed.wait()


def _is_permanent(error: RpcError) -> bool:
    """Return whether the node is there, and has no such agent or does not allow this caller."""
    return isinstance(error, Refused) and not isinstance(error, Unreachable) and error.code != rpc.INTERNAL_ERROR
