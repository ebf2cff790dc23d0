"""Sends calls to the agents of other nodes, and opens sessions with them.

If a node dies after a call was sent, nobody can tell whether the call ran. The client therefore avoids sending to a
node that may be gone: unless the node has responded very recently, a *hello* request goes first. If the hello fails,
the call is `Refused`, and can safely fail over. The hello returns a token, which each call carries. A restarted node
does not know that token, so a retransmitted call cannot run twice.

`Agents` (core.py) owns the client. Its counterpart on the called node is `Server`.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from peercore.agents import rpc
from peercore.agents.access import current_caller, proving_user
from peercore.agents.directory import wait_until
from peercore.agents.interruption import Interruption
from peercore.agents.items import Reader
from peercore.agents.rpc import Interrupted, Refused, RpcError, Unreachable
from peercore.agents.slots import next_depth
from peercore.agents.stream import CANCEL, LEAVE, FrameSender, Stream
from peercore.base import clock, randomness
from peercore.identity import check_peer_id
from peercore.members import Entry, Members
from peercore.members.twins import HANDOVER_S
from peercore.node.errors import LinkLost, MessageTooLarge, NodeError, RequestFailed, SendQueueFull, UnknownPeer
from peercore.node.message import Message
from peercore.node.node import Node
from peercore.node.ordered import OrderedStream
from peercore.node.protocol import Protocol

# Up to this many concurrent calls to one node, and bodies up to this size, do not delay other traffic.
_BURST_CALLS = 3
_SMALL_BYTES = 4096
_JOIN_WAIT_S = 10.0
_FRESH_S = 0.2
"""How long after a node's last response a call may be sent without a new hello."""


@dataclass(eq=False)
class _Callee:
    """The client's state for one called node."""

    sender: FrameSender
    name: str
    run: bytes | None  # identifies the node's current run, if the membership knows it
    is_replaced: bool = False
    """Whether the link still leads to a process that has a successor."""
    handover_until: float = 0.0  # until when new calls wait for the link to a replaced process to close
    nonce: bytes = field(default_factory=lambda: randomness.token(8))  # identifies this state to the server
    token: str = ""  # from the last hello
    fresh_until: float = 0.0  # calls need no hello until this uptime; 0 forces one
    is_stopping: bool = False
    refuses_callbacks: bool = False
    """Whether a node that `is_stopping` has refused a callback too. Until then, it may be waiting for one."""
    is_refusing: bool = False  # whether the node has rejected a connection attempt
    hello: asyncio.Task[None] | None = None
    hello_outcome: asyncio.Future[Refused | None] | None = None
    """The future that new calls await. Its result is None if they may be sent.

    It resolves as soon as the node is declared dead. The `hello` task continues, because running calls depend on it.
    """
    calls: set[Interruption] = field(default_factory=set)
    streams: dict[int, Stream] = field(default_factory=dict)  # the open sessions, by number
    small_result_method: str | None = None
    """The method of the last successful call, if its result was small."""
    repeated_method: str | None = None  # the method that `may_be_burst` last saw, if its params were small

    def may_be_burst(self, method: str, size: int) -> bool:
        """Return whether one of many calls is large, or repeats a small one whose result may be large."""
        previous_method = self.repeated_method
        self.repeated_method = method if size <= _SMALL_BYTES else None
        return size > _SMALL_BYTES or method == previous_method

    def wake(self, refusal: Refused | None) -> None:
        """Resume the calls that are waiting for the hello, or fail them with `refusal`."""
        if self.hello_outcome and not self.hello_outcome.get_loop().is_closed():
            self.hello_outcome.set_result(refusal)
        self.hello_outcome = None


class Client(Protocol):
    """Sends each call at most once, and reports whether a failed call may have run.

    `on_fault` gets the id of a node that has lost a call or sent invalid data. When a node says that it is stopping,
    ``has_successor(node_id, name)`` is awaited. It returns whether a newer process with the same key offers the
    agent, in which case the call is retried once.
    """

    frames: OrderedStream
    """Carries frames to the called nodes."""

    def __init__(
        self,
        node: Node,
        name_of: Callable[[str], str],
        on_fault: Callable[[str], object],
        has_successor: Callable[[str, str], Awaitable[bool]],
    ) -> None:
        super().__init__(node)
        self.loads: dict[str, int] = {}
        """The number of running calls to each node that has any."""
        self.on_success: Callable[[str], object] | None = None  # gets the peer id of the called node
        self.delegation: list[bytes] | None = None
        self.proves_user = node.network_key is None
        self.explain: Callable[[str], str | None] = lambda node_id: None
        """Returns why a node is out of reach, if the owner knows better than the link."""
        self.refusal: str | None = None
        """If set, every new call is refused with this message."""
        self._members = Members.of(node)
        self._name_of = name_of
        self._on_fault = on_fault
        self._has_successor = has_successor
        self._callees: dict[str, _Callee] = {}
        # Call numbers start at random, so that they differ from those of this node's previous process.
        self._numbers = itertools.count(int.from_bytes(randomness.token(6), "big"))
        self._readers: dict[tuple[str, int], Reader] = {}  # by node id and the number of the call
        self.claim(rpc.CHECK, self._on_check)
        self.claim(rpc.ITEM, lambda message: self.on_frame(message.sender, message.payload))

    async def call(
        self,
        node_id: str,
        name: str,
        method: str,
        body: bytes,
        trace: str | None = None,
        reader: Reader | None = None,
        by_capability: bool = False,
        is_last: bool = False,
    ) -> Any:
        """Return an agent's result. With a `reader`, the call is a stream. Raises RpcError.

        `by_capability` tells a node that is shutting down to refuse the call, since another provider can take it.
        `is_last` marks the one retry that goes to such a node's successor.
        """
        # Every call takes this path, so it awaits the request itself: each coroutine in between costs time.
        loads = self.loads
        loads[node_id] = loads.get(node_id, 0) + 1
        try:
            callee = self._callees.get(node_id)
            if callee is None or clock.uptime() > callee.fresh_until:
                callee = await self._await_hello(node_id, by_capability)

            number = next(self._numbers)
            # Nobody reads the True, but 0.14.0 expects the trace context and the depth in the places after it.
            payload = [callee.token, number, name, method, body, True]
            if trace or current_caller.get():
                payload += trace or None, next_depth(), by_capability
            kind = rpc.CALL if reader is None else self._attach_reader(node_id, callee, number, reader)

            is_small = len(body) <= _SMALL_BYTES and (method == callee.small_result_method or reader is not None)
            is_burst = not is_small and loads[node_id] > _BURST_CALLS and callee.may_be_burst(method, len(body))
            wait = Interruption()  # lets `on_gone` fail this call
            callee.calls.add(wait)
            try:
                try:
                    if is_burst:  # bulk traffic must not fill the send queue that all small messages share
                        response = await self.node.request(node_id, kind, payload, timeout=None, priority="low")
                    else:
                        response = await self.node.request(node_id, kind, payload, timeout=None)
                except asyncio.CancelledError:
                    wait.check()
                    callee.sender.post([number, 0, CANCEL, None])
                    raise
            except NodeError as error:
                raise self._as_rpc_error(node_id, callee.name, error) from None
            finally:
                callee.calls.remove(wait)
                if reader is not None:
                    del self._readers[node_id, number]

            result = self._read_response(node_id, callee, response, by_capability)
            callee.small_result_method = method if len(response[1]) <= _SMALL_BYTES else None
            if self.on_success:
                self.on_success(node_id)
            return result
        except rpc.Stopping:
            if is_last or not await self._has_successor(node_id, name):
                raise
        finally:
            if load := loads.pop(node_id) - 1:
                loads[node_id] = load
        return await self.call(node_id, name, method, body, trace, reader, by_capability, is_last=True)

    def _attach_reader(self, node_id: str, callee: _Callee, number: int, reader: Reader) -> str:
        """Route a call's frames to `reader`, and return the message type for a stream."""
        reader.connect(lambda *frame: callee.sender.post([number, *frame]))
        self._readers[node_id, number] = reader
        return rpc.STREAM

    async def open(self, node_id: str, name: str) -> Stream:
        """Return a session with an agent. Raises RpcError."""
        callee = await self._await_hello(node_id)
        number = next(self._numbers)
        stream = callee.streams[number] = Stream(number, callee.sender)
        stream.on_close = partial(callee.streams.pop, number)
        try:
            self._read_response(node_id, callee, await self._request_session(node_id, callee, number, name))
        except BaseException:
            stream.close()
            raise
        return stream

    async def responds(self, node_id: str, timeout: float) -> bool:
        """Return whether the node accepts a hello in time."""
        if node_id == self.node.peer_id:
            return True
        if self.refusal or self._offline_error(node_id):
            return False
        hello_outcome = self._start_hello(node_id)[1]
        await asyncio.wait([hello_outcome], timeout=timeout)
        return hello_outcome.done() and hello_outcome.result() is None

    def check(self) -> None:
        """Raise Refused if there is a `refusal`."""
        if self.refusal:
            raise Refused(rpc.INVALID_REQUEST, self.refusal)

    def has_given_up(self) -> bool:
        """Return whether waiting for another node is pointless, because of a `refusal` or this node's shutdown."""
        return bool(self.refusal) or self.node._gate.is_closed

    def is_stopping(self, node_id: str) -> bool:
        """Return whether the link to a node leads to a process that has said that it stops."""
        return node_id in self._callees and self._callees[node_id].is_stopping

    def leave(self, node_id: str) -> None:
        """End the calls and sessions with a node."""
        if callee := self._callees.get(node_id):
            self._forget(node_id, callee, f"this node has left the node {callee.name}")
            if node_id in self.node.links:
                callee.sender.post([0, 0, LEAVE, callee.nonce])

    def on_stop(self) -> None:
        """Tell the called nodes, which would otherwise wait for this one to come back."""
        for node_id in list(self._callees):
            self.leave(node_id)

    def on_link(self, peer_id: str, up: bool) -> None:
        """Reconnect to a node on which this one has calls or sessions. The hello reveals whether it has restarted."""
        if not up and (callee := self._callees.get(peer_id)):
            callee.fresh_until = 0.0
            callee.is_stopping = False
            callee.is_replaced = False
            for stream in callee.streams.values():
                stream.pause(True)
            if callee.calls or callee.streams or callee.hello:
                self._start_hello(peer_id)
            else:
                del self._callees[peer_id]

    def on_dial_failed(self, peer_id: str, address: str, cause: str) -> None:
        """Remember that a node has rejected the connection, so that the error does not suggest a relay."""
        if cause == "refused" and (callee := self._callees.get(peer_id)):
            callee.is_refusing = True

    def on_member(self, entry: Entry) -> None:
        """Handle a membership change, so that no new call goes to a dead node or to a replaced process."""
        if (callee := self._callees.get(entry.peer_id)) is None:
            return
        if not entry.is_living:
            callee.fresh_until = 0.0
            callee.wake(self._offline_error(entry.peer_id) or self._gone_error(entry.peer_id, callee))
        elif callee.run != entry.run:
            is_elsewhere = bool(entry.addresses) and self.address_in_use(entry.peer_id) not in entry.addresses
            callee.is_replaced = bool(callee.run) and is_elsewhere
            callee.handover_until = clock.monotonic() + HANDOVER_S
            callee.run = entry.run
            callee.fresh_until = 0.0

    def on_gone(self, node_id: str) -> None:
        """End the calls and sessions with a node whose process has ended, or which was removed."""
        if callee := self._callees.get(node_id):
            self._forget(node_id, callee, self._gone_error(node_id, callee).message)
            for call in callee.calls:
                call.end_with(LinkLost("it is gone"))

    def end_all(self) -> None:
        """End the calls and sessions with all nodes."""
        for node_id in list(self._callees):
            self.on_gone(node_id)

    async def _request_session(self, node_id: str, callee: _Callee, number: int, name: str) -> Any:
        payload = [callee.token, number, name, next_depth()]
        wait = Interruption()
        callee.calls.add(wait)
        try:
            try:
                return await self.node.request(node_id, rpc.OPEN, payload, timeout=None)
            except asyncio.CancelledError:
                wait.check()
                raise
        except NodeError as error:
            raise self._as_rpc_error(node_id, callee.name, error) from None
        finally:
            callee.calls.remove(wait)

    def _read_response(self, node_id: str, callee: _Callee, response: Any, by_capability: bool = False) -> Any:
        """Return the result in a response, and note what it says about its node. Raises RpcError."""
        if callee.fresh_until:  # 0 demands a hello, which a late response must not override
            callee.fresh_until = clock.uptime() + _FRESH_S
        try:
            if response[0] == rpc.RESULT and type(response) is list:  # the common case, without the checks below
                return rpc.decode_body(response[1])
        except TypeError, ValueError, LookupError:
            pass

        try:
            if type(response) is list and response and response[0] == rpc.STALE:
                callee.fresh_until = 0.0
                raise Interrupted(f"the node {callee.name} was restarted or lost during the call")
            return rpc.unpack(response, callee.name)
        except Interrupted as error:
            if not isinstance(error, rpc.NotUnderstood):
                self._on_fault(node_id)
            raise
        except rpc.Stopping:
            refused_before = callee.is_stopping and callee.refuses_callbacks
            callee.refuses_callbacks = refused_before or _is_callback(by_capability)
            callee.is_stopping = True
            callee.fresh_until = 0.0
            raise

    def _as_rpc_error(self, node_id: str, name: str, error: NodeError) -> RpcError:
        """Convert a failed request's error: to `Refused` if the call was never sent, or else to `Interrupted`."""
        cause = self.explain(node_id) or str(error).replace(node_id, name)
        if isinstance(error, SendQueueFull):
            return Refused(rpc.INTERNAL_ERROR, f"the node {name} is busy: {cause}")
        if isinstance(error, MessageTooLarge):
            return Refused(rpc.INVALID_PARAMS, f"the params cannot be sent: {cause}")
        if isinstance(error, RequestFailed):
            return Interrupted(f"the node {name} has ended the call: {cause}")
        if not self.refusal:
            self._on_fault(node_id)
        return Interrupted(f"the node {name} was lost during the call: {cause}")

    def _gone_error(self, node_id: str, callee: _Callee) -> Refused:
        why = self.explain(node_id) or "it is gone"
        return Unreachable(rpc.INTERNAL_ERROR, f"the node {callee.name} cannot be reached: {why}")

    def _offline_error(self, node_id: str) -> Refused | None:
        """Return the error for a node that the membership lists as dead or departed, or else None."""
        if (entry := self._members.get(node_id)) is None or entry.is_living:
            return None
        why = self.explain(node_id) or ("it has left" if entry.status == "left" else "it is dead")
        return Unreachable(rpc.INTERNAL_ERROR, f"the node {self._name_of(node_id)} cannot be reached: {why}")

    async def _await_hello(self, node_id: str, by_capability: bool = False) -> _Callee:
        """Return a node's state once a hello has shown that it accepts the call. Raises Refused."""
        if self._offline_error(node_id):  # it may just have restarted, or this node has
            await wait_until(lambda: self.has_given_up() or not self._members.is_joining, _JOIN_WAIT_S)
            await wait_until(lambda: self.has_given_up() or not self._offline_error(node_id))
            self.check()
            if absence := self._offline_error(node_id):
                raise absence

        if (callee := self._callees.get(node_id)) and callee.is_replaced and not callee.streams:
            await self._leave_older_run(node_id, callee)

        callee, hello_outcome = self._start_hello(node_id)
        run = callee.run
        if refusal := await asyncio.shield(hello_outcome):  # shielded, because other calls share the future
            raise type(refusal)(refusal.code, refusal.message)
        if callee.run != run:  # the node has restarted during the hello
            return await self._await_hello(node_id, by_capability)
        if callee.is_stopping and (callee.refuses_callbacks or not _is_callback(by_capability)):
            # The link is about to close. If a call were in flight then, nobody could tell whether it ran.
            raise rpc.Stopping(rpc.INTERNAL_ERROR, f"the node {callee.name} is not running")
        return callee

    async def _leave_older_run(self, node_id: str, callee: _Callee) -> None:
        """Close the link to a replaced process while it is idle, before either end closes it during a call."""

        def try_to_leave() -> bool:
            is_newer = node_id in self._members.neighbours  # the older run has no neighbours
            if callee.is_replaced and (is_newer or self.release_link(node_id)):
                callee.is_replaced = False
            return not callee.is_replaced

        if not try_to_leave():
            await wait_until(try_to_leave, callee.handover_until - clock.monotonic())

    def _diagnose_missing_link(self, node_id: str, callee: _Callee) -> Refused | None:
        """Return an error that explains why there is no link, or None if the dial's own error is accurate."""
        entry = self._members.get(node_id)
        if reason := self.explain(node_id):
            why = reason
        elif self._members.is_standing_by:
            why = "this node is on standby, because a newer one runs with the same key"
        elif entry and entry.status == "alive" and node_id not in self.node.links and not callee.is_refusing:
            has_relay = any(each.startswith("relay") for each in entry.addresses)
            cause = "and its hub or relay has not connected them" if has_relay else "so they need a hub or a relay"
            why = f"it is alive, but neither node can dial the other, {cause}"
        else:
            return None
        return Unreachable(rpc.INTERNAL_ERROR, f"the node {node_id} cannot be reached: {why}")

    def _start_hello(self, node_id: str) -> tuple[_Callee, asyncio.Future[Refused | None]]:
        """Start a hello unless one is running, and return the node's state and the future of the outcome."""
        if not self.running:
            raise _not_running_error()
        self.check()
        callee = self._callees.get(node_id)
        if callee is None:
            entry = self._members.get(node_id)
            run = entry.run if entry else None
            callee = self._callees[node_id] = _Callee(FrameSender(self.frames, node_id), self._name_of(node_id), run)
        hello_outcome = callee.hello_outcome or asyncio.get_running_loop().create_future()
        callee.hello_outcome = hello_outcome
        if callee.hello is None:
            callee.hello = self.spawn(self._run_hello(node_id, callee))
            callee.hello.add_done_callback(
                lambda hello: callee.wake(_not_running_error()) if hello.cancelled() else None
            )
        return callee, hello_outcome

    async def _run_hello(self, node_id: str, callee: _Callee) -> None:
        """Exchange the hello, and wake the waiting calls. If it fails, also close the node's sessions."""
        try:
            token = rpc.unpack(await self._send_hello(node_id, callee.nonce), callee.name)
        except (NodeError, OSError, ValueError) as error:
            refusal = self._diagnose_missing_link(node_id, callee) or _unreachable_error(node_id, error)
        except RpcError as error:
            refusal = Refused(error.code, error.message)
        else:
            if token != callee.token:  # the server has no state from an earlier hello
                callee.is_stopping = callee.is_replaced = False
                _close_streams(callee, f"the node {callee.name} was restarted or lost")
            for stream in callee.streams.values():
                stream.pause(False)
            callee.token = str(token)
            callee.fresh_until = clock.uptime() + _FRESH_S
            if callee.is_stopping or callee.is_replaced:
                callee.fresh_until = 0.0
            return callee.wake(None)
        finally:
            callee.hello = None

        reason = refusal.message.replace(node_id, callee.name)
        callee.wake(type(refusal)(refusal.code, reason))
        self._forget(node_id, callee, reason)

    async def _send_hello(self, node_id: str, nonce: bytes) -> Any:
        send = partial(self.node.request, node_id, rpc.HELLO, [rpc.VERSION, nonce, self.delegation], timeout=None)
        with proving_user(self.node.peer_id, nonce) if self.proves_user else nullcontext():
            try:
                return await send()
            except LinkLost:
                if node_id not in self.node.links:
                    raise
            return await send()  # to the process that has taken over the link

    def _forget(self, node_id: str, callee: _Callee, reason: str) -> None:
        """Discard a node's state, fail the calls that wait for its hello, and close its sessions."""
        if self._callees.get(node_id) is callee:
            del self._callees[node_id]
        callee.wake(Unreachable(rpc.INTERNAL_ERROR, reason))
        if callee.hello and not callee.hello.get_loop().is_closed():
            callee.hello.cancel()
        _close_streams(callee, reason)

    def _on_check(self, message: Message) -> bool:
        """Tell a called node whether its caller still exists. It asks after a reconnection."""
        callee = self._callees.get(message.sender)
        return callee is not None and callee.nonce == message.payload

    def has_session(self, node_id: str) -> bool:
        """Return whether this node has a session with an agent of another."""
        return node_id in self._callees and bool(self._callees[node_id].streams)

    def on_frame(self, node_id: str, frame: object) -> None:
        """Route an untrusted frame from a called node to its stream or session."""
        match frame:
            case [int(number), int(sequence), int(kind), value, *_]:
                if reader := self._readers.get((node_id, number)):
                    reader.on_frame(sequence, kind, value)
                elif (callee := self._callees.get(node_id)) and (stream := callee.streams.get(number)):
                    stream.on_frame(sequence, kind, value)


def _is_callback(by_capability: bool) -> bool:
    """Return whether a call that is made here counts as a callback, which `Server` defines."""
    return not by_capability and current_caller.get() is not None


def _close_streams(callee: _Callee, reason: str) -> None:
    for stream in list(callee.streams.values()):
        stream.close(reason, tell=False)


def _unreachable_error(node_id: str, cause: Exception) -> Refused:
    """Return the error for a hello that could not be delivered."""
    if not isinstance(cause, UnknownPeer | ValueError):
        return Unreachable(rpc.INTERNAL_ERROR, f"the node {node_id} cannot be reached: {cause}")
    try:
        check_peer_id(node_id)
    except ValueError as error:
        return Refused(rpc.METHOD_NOT_FOUND, f"the target's node is unknown: {error}")
    return Unreachable(rpc.METHOD_NOT_FOUND, f"the node {node_id} is unknown, or has no address")


def _not_running_error() -> Refused:
    return Refused(rpc.INTERNAL_ERROR, "this node is not running: use `async with node`, or await node.start()")
