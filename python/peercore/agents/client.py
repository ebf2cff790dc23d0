"""The calling side: calls and sessions to the agents of other nodes."""

from __future__ import annotations

import asyncio
import itertools
import os
from dataclasses import dataclass, field
from functools import partial
from time import monotonic
from typing import Any

from peercore.agents import rpc
from peercore.agents.access import proving_user
from peercore.agents.rpc import Interrupted, Refused, RpcError, Unreachable
from peercore.agents.stream import CANCEL, LEAVE, FrameSender, Stream
from peercore.identity import check_peer_id
from peercore.node.errors import MessageTooLarge, NodeError, RequestFailed, SendQueueFull, UnknownPeer
from peercore.node.message import Message
from peercore.node.node import Node
from peercore.node.protocol import Protocol

_FRESH_S = 0.2
"""A node that was silent for longer gets a hello first: a call sent to a dead node cannot be told from one that ran."""


@dataclass(eq=False)
class _Callee:
    sender: FrameSender
    nonce: bytes = field(default_factory=lambda: os.urandom(8))
    token: str = ""
    fresh_until: float = 0.0
    hello: asyncio.Task[Refused | None] | None = None
    calls: int = 0
    streams: dict[int, Stream] = field(default_factory=dict)


class Client(Protocol):
    """Sends each call at most once, and knows of a failed one whether it may have run."""

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self.delegation: list[bytes] | None = None
        self._callees: dict[str, _Callee] = {}
        self._numbers = itertools.count(int.from_bytes(os.urandom(6), "big"))  # not those of a predecessor
        self.claim(rpc.DOWN, self._on_frame)
        self.claim(rpc.CHECK, self._on_check)

    async def call(self, node_id: str, name: str, method: str, body: bytes) -> Any:
        """Return an agent's result. Raises RpcError."""
        callee = self._callees.get(node_id)
        if callee is None or monotonic() > callee.fresh_until:
            callee = await self._greeted(node_id)
        number = next(self._numbers)
        try:
            return await self._request(node_id, callee, rpc.CALL, [callee.token, number, name, method, body])
        except asyncio.CancelledError:
            callee.sender.post([number, 0, CANCEL, None])
            raise

    async def open(self, node_id: str, name: str) -> Stream:
        """Return a session with an agent. Raises RpcError."""
        callee, number = await self._greeted(node_id), next(self._numbers)
        stream = callee.streams[number] = Stream(number, callee.sender)
        stream.on_close = partial(callee.streams.pop, number)
        try:
            await self._request(node_id, callee, rpc.OPEN, [callee.token, number, name])
        except BaseException:
            stream.close()
            raise
        return stream

    async def responds(self, node_id: str, timeout: float) -> bool:
        """Return whether the node accepts a hello in time."""
        if node_id == self.node.peer_id:
            return True
        hello = self._hello(node_id)[1]
        await asyncio.wait([hello], timeout=timeout)
        return hello.done() and not hello.cancelled() and hello.result() is None

    def leave(self, node_id: str) -> None:
        """End the calls and sessions with a node."""
        if callee := self._callees.get(node_id):
            self._forget(node_id, callee, f"this node has left the node {node_id}")
            if node_id in self.node.links:
                callee.sender.post([0, 0, LEAVE, callee.nonce])

    def on_stop(self) -> None:
        """Tell the called nodes, which would otherwise wait for this one to come back."""
        for node_id in list(self._callees):
            self.leave(node_id)

    def on_link(self, peer_id: str, up: bool) -> None:
        """Link again to a node that has work of this one, and learn whether it is still the same process."""
        if not up and (callee := self._callees.get(peer_id)):
            callee.fresh_until = 0.0
            for stream in callee.streams.values():
                stream.pause(True)
            if callee.calls or callee.streams or callee.hello:
                self._hello(peer_id)
            else:
                del self._callees[peer_id]

    async def _request(self, node_id: str, callee: _Callee, message_type: str, payload: list[Any]) -> Any:
        callee.calls += 1
        try:
            response = await self.node.request(node_id, message_type, payload, timeout=None)
        except SendQueueFull as error:
            raise Refused(rpc.INTERNAL_ERROR, f"the node {node_id} is busy: {error}") from None
        except MessageTooLarge as error:
            raise Refused(rpc.INVALID_PARAMS, f"the params cannot be sent: {error}") from None
        except RequestFailed as error:
            raise Interrupted(f"the node {node_id} has ended the call: {error}") from None
        except NodeError as error:
            raise Interrupted(f"the node {node_id} was lost during the call: {error}") from None
        finally:
            callee.calls -= 1
        if response == [rpc.STALE, b"null"]:
            callee.fresh_until = 0.0
            raise Interrupted(f"the node {node_id} was restarted or lost during the call")
        if callee.fresh_until:
            callee.fresh_until = monotonic() + _FRESH_S
        return rpc.unpack(response, node_id)

    async def _greeted(self, node_id: str) -> _Callee:
        callee, hello = self._hello(node_id)
        await asyncio.wait([hello])  # which others share, so it is not cancelled with this call
        if refusal := _stopped() if hello.cancelled() else hello.result():
            raise type(refusal)(refusal.code, refusal.message)
        return callee

    def _hello(self, node_id: str) -> tuple[_Callee, asyncio.Task[Refused | None]]:
        if not self.running:
            raise _stopped()
        callee = self._callees.get(node_id)
        if callee is None:
            callee = self._callees[node_id] = _Callee(FrameSender(self, node_id, rpc.UP))
        if callee.hello is None:
            callee.hello = self.spawn(self._say_hello(node_id, callee))
        return callee, callee.hello

    async def _say_hello(self, node_id: str, callee: _Callee) -> Refused | None:
        try:
            with proving_user(self.node.peer_id, callee.nonce):
                hello = [rpc.VERSION, callee.nonce, self.delegation]
                token = rpc.unpack(await self.node.request(node_id, rpc.HELLO, hello, timeout=None), node_id)
        except (UnknownPeer, ValueError):
            refusal = _unknown(node_id)
        except (NodeError, OSError) as error:
            refusal = Unreachable(rpc.INTERNAL_ERROR, f"the node {node_id} cannot be reached: {error}")
        except RpcError as error:
            refusal = Refused(error.code, error.message)
        else:
            if token != callee.token:
                _close_streams(callee, f"the node {node_id} was restarted or lost")
            for stream in callee.streams.values():
                stream.pause(False)
            callee.token, callee.fresh_until = str(token), monotonic() + _FRESH_S
            return None
        finally:
            callee.hello = None
        self._forget(node_id, callee, refusal.message)
        return refusal

    def _forget(self, node_id: str, callee: _Callee, reason: str) -> None:
        if self._callees.get(node_id) is callee:
            del self._callees[node_id]
        _close_streams(callee, reason)

    def _on_check(self, message: Message) -> bool:
        callee = self._callees.get(message.sender)
        return callee is not None and callee.nonce == message.payload

    def _on_frame(self, message: Message) -> None:
        match message.payload:
            case [int(number), int(sequence), int(kind), value] if callee := self._callees.get(message.sender):
                if stream := callee.streams.get(number):
                    stream.on_frame(sequence, kind, value)


def _close_streams(callee: _Callee, reason: str) -> None:
    for stream in list(callee.streams.values()):
        stream.close(reason, tell=False)


def _unknown(node_id: str) -> Refused:
    try:
        check_peer_id(node_id)
    except ValueError as error:
        return Refused(rpc.METHOD_NOT_FOUND, f"the target's node is unknown: {error}")
    return Unreachable(rpc.METHOD_NOT_FOUND, f"the node {node_id} is unknown, or has no address")


def _stopped() -> Refused:
    return Refused(rpc.INTERNAL_ERROR, "this node is not running: use `async with node`, or await node.start()")
