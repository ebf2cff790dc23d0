"""The state machine that hides an agent's restarts from an MCP host.

A host initializes its server once, but the session with a remote agent can be lost at any time. During an outage,
`HostSession` queues the host's messages. In the next session it replays the host's setup, and then sends them.
Requests that were in flight fail, because they may have run.

This module does no I/O and reads no clock. `Bridge` drives it.
"""

from __future__ import annotations

import itertools
from collections import deque
from dataclasses import dataclass
from typing import Any

from peercore.agents import rpc
from peercore.agents.mcp_setup import (
    ACKNOWLEDGED,
    CANCELLED,
    INITIALIZED,
    SUBSCRIPTION_ID,
    Setup,
    cancellation,
    missed_by,
)
from peercore.agents.rpc import Interrupted, Refused, RpcError
from peercore.agents.slots import MAX_CALLS

MAX_WAIT_S = 15.0
"""How long a request waits for an offline agent. Hosts time out after 30 to 60 s, and then show no cause."""

_MAX_WAITING_BYTES = 16 << 20
_OVERHEAD = 1024  # what a parsed message costs beyond its bytes
_MAX_UNREAD = 1000
_LISTEN = "subscriptions/listen"

Json = dict[str, Any]


@dataclass(eq=False)
class _QueuedMessage:
    """A message from the host that has not been sent yet, both parsed and as raw JSON."""

    message: Json
    data: bytes
    deadline: float


class HostSession:
    """Passes messages between a host and an agent, and restores what the host has set up in each new session.

    Before protocol version 2026-07-28 that is the handshake, the log level and the subscriptions to resources. From
    then on it is the open ``subscriptions/listen`` requests. No other request is ever sent twice.

    Attributes
    ----------
    to_host
        Messages for the host, which the owner takes out.
    outage
        Why the agent cannot be asked now; None while it can.
    failure
        Why a request did not get the agent's response; None again if the agent returns before the input ends.
    """

    def __init__(self) -> None:
        self.to_host: deque[bytes] = deque()
        self.outage: str | None = "its node has not responded yet"
        self.failure: str | None = None
        self.input_has_ended = False
        self._waiting: deque[_QueuedMessage] = deque()
        self._waiting_bytes = 0
        self._urgent: deque[bytes] = deque()  # sent before `_waiting`, and dropped if the session is lost
        self._running: dict[Any, Json] = {}  # the host's requests in flight, by id
        self._agent_request_ids: dict[Any, Any] = {}  # for the agent's requests: id shown to the host -> original id
        self._setup = Setup()
        self._listens: dict[Any, Json] = {}  # the acknowledged subscriptions/listen requests, by id
        self._replay: deque[Json] = deque()  # the remaining setup messages; the first awaits its response
        self._handshake_replayed = False
        self._session_count = 0
        self._numbers = itertools.count(1)

    @property
    def unanswered(self) -> int:
        """How many requests of the host wait for a response."""
        return len(self._running) + sum(_is_request(each.message) for each in self._waiting)

    def is_done(self) -> bool:
        """Return whether the input has ended, and all of it has been sent and responded to."""
        return self.input_has_ended and not (self._waiting or self._running or self._urgent)

    def has_room(self) -> bool:
        """Return whether more input may be read."""
        return self._waiting_bytes < _MAX_WAITING_BYTES and len(self.to_host) + len(self._urgent) < _MAX_UNREAD

    def next_deadline(self) -> float | None:
        """Return when `expire` must be called next, or None. Messages expire only during an outage."""
        return self._waiting[0].deadline if self._waiting and self.outage else None

    def is_wanted(self) -> bool:
        """Return whether a new session would have something to do."""
        return bool(self._waiting or self._setup or self._listens)

    # -- from the host

    def from_host(self, data: bytes, now: float) -> None:
        """Handle one line from the host: a request, a notification, or a response to the agent."""
        try:
            message = rpc.read_message(data)
        except Refused as refusal:
            self._fail(rpc.request_id_in(data), refusal)
            if "method" not in (damaged := rpc.salvage(data)):
                self._refuse_agent(damaged.get("id"), f"the host's response cannot be sent: {refusal}")
            return

        match message:
            case {"method": method, "params": {"requestId": request_id}} if method == CANCELLED and (
                "id" not in message and rpc.is_id(request_id)
            ):
                self._cancel(request_id, message, data)
            case {"method": _}:
                self._waiting.append(_QueuedMessage(message, data, now + MAX_WAIT_S))
                self._waiting_bytes += len(data) + _OVERHEAD
            # A response with an unknown id belongs to a lost session, and is dropped.
            case {"id": given} if (host_id := rpc.find_id(given, self._agent_request_ids)) is not None:
                agent_id = self._agent_request_ids.pop(host_id)
                self._urgent.append(data if agent_id == given else rpc.encode_again(message | {"id": agent_id}))

    def end_input(self) -> None:
        """Note that the host sends nothing more, so the agent must not wait for it."""
        self.input_has_ended = True
        for host_id in list(self._agent_request_ids):
            self._refuse_agent(host_id, "the host's input has ended")

    def _cancel(self, given: Any, message: Json, data: bytes) -> None:
        """Forward the host's cancellation if its request was sent, or else remove that request from the queue."""
        waiting = [each for each in self._waiting if _is_request(each.message)]
        request_id = rpc.find_id(given, [*self._running, *self._listens, *(each.message["id"] for each in waiting)])
        if request_id is None:
            return
        if self._running.pop(request_id, None) or self._listens.pop(request_id, None):
            params = message["params"] | {"requestId": request_id}
            self._urgent.append(data if request_id == given else rpc.encode_again(message | {"params": params}))
        for each in waiting:
            if each.message["id"] == request_id:
                self._remove(each)

    def _refuse_agent(self, given: Any, reason: str) -> None:
        """Respond to one of the agent's requests with an error, in place of the host."""
        if (host_id := rpc.find_id(given, self._agent_request_ids)) is not None:
            error = RpcError(rpc.INTERNAL_ERROR, reason)
            self._urgent.append(rpc.encode_again(rpc.error_response(self._agent_request_ids.pop(host_id), error)))

    # -- to the agent

    def has_next(self) -> bool:
        """Return whether `take_next` has a message."""
        if self._urgent or self.outage or not self._waiting:
            return bool(self._urgent)
        # A request stays queued while the node would refuse it: beyond the call limit, or with a duplicate id.
        message = self._waiting[0].message
        has_slot = len(self._running) + len(self._listens) < MAX_CALLS or not self._running
        return not _is_request(message) or (has_slot and message["id"] not in self._running)

    def take_next(self) -> bytes | None:
        """Return the next message for the agent, if any. From now on it may have run."""
        while self.has_next():
            if self._urgent:
                return self._urgent.popleft()
            first = self._waiting[0]
            self._remove(first)
            if _is_request(first.message):
                self._running[first.message["id"]] = first.message
                if first.message["method"] == "initialize":
                    self._handshake_replayed = False
            elif first.message["method"] == INITIALIZED["method"] and self._handshake_replayed:
                continue  # the replay has already sent this notification
            return first.data
        return None

    def _remove(self, waiting: _QueuedMessage) -> None:
        self._waiting.remove(waiting)
        self._waiting_bytes -= len(waiting.data) + _OVERHEAD

    # -- from the agent

    def from_agent(self, data: bytes) -> None:
        """Handle a message from the agent. Raises RpcError if the agent rejects the replayed handshake."""
        try:
            message = rpc.decode(data)
        except ValueError:
            message = rpc.salvage(data)

        match message:
            case {"method": _, "id": agent_id} if rpc.is_id(agent_id):
                return self._on_request(agent_id, message, data)
            case {"method": method, "params": {"requestId": given} as params} if method == CANCELLED:
                agent_id = rpc.find_id(given, self._agent_request_ids.values())
                for host_id in [host_id for host_id, each in self._agent_request_ids.items() if each == agent_id]:
                    del self._agent_request_ids[host_id]
                    data = rpc.encode_again(message | {"params": params | {"requestId": host_id}})
            case {"method": method, "params": {"_meta": dict(meta)}} if method == ACKNOWLEDGED:
                if (key := rpc.find_id(meta.get(SUBSCRIPTION_ID), self._listens)) is not None:
                    # The subscription was replayed. The host gets possible changes instead of a second
                    # acknowledgement.
                    return self.to_host.extend(map(rpc.encode_again, missed_by(self._listens[key])))
                key = rpc.find_id(meta.get(SUBSCRIPTION_ID), self._running)
                if key is not None and self._running[key]["method"] == _LISTEN:
                    self._listens[key] = self._running.pop(key)
            case {"id": response_id} if "method" not in message:
                if self._replay and str(response_id) == str(self._replay[0]["id"]):
                    self._setup.check(self._replay[0], message)
                    self._replay.popleft()
                    return self._replay_next()
                self._on_response(response_id, message)
        self.to_host.append(data)

    def _on_request(self, agent_id: Any, message: Json, data: bytes) -> None:
        """Forward a request from the agent to the host, or reject it if the host cannot respond."""
        # A new process reuses ids. They are rewritten, so that it cannot get a late response to its predecessor.
        host_id = agent_id if self._session_count == 1 else f"peercore-{next(self._numbers)}"
        self._agent_request_ids[host_id] = agent_id
        if self.input_has_ended:
            self._refuse_agent(host_id, "the host's input has ended")
        elif len(self._agent_request_ids) > _MAX_UNREAD:
            self._refuse_agent(host_id, f"{_MAX_UNREAD} requests wait for the host already")
        else:
            self.to_host.append(data if host_id == agent_id else rpc.encode_again(message | {"id": host_id}))

    def _on_response(self, response_id: Any, response: Json) -> None:
        if (key := rpc.find_id(response_id, self._running)) is None:
            self._listens.pop(rpc.find_id(response_id, self._listens), None)
            return
        self._setup.note(self._running.pop(key), response)
        match response.get("error"):
            case {"message": str(reason), "data": {"may_have_run": _}}:  # the mesh's error, not the agent's
                self.failure = reason

    # -- sessions with the agent

    def on_open(self) -> None:
        """Begin a new session. The host's requests follow once its setup has been replayed."""
        self._session_count += 1
        self._urgent.clear()
        self._replay = deque(self._setup.messages())
        self._handshake_replayed = INITIALIZED in self._replay
        self.outage = "its server has not responded to the handshake yet"
        self._replay_next()

    def on_loss(self, reason: str, now: float) -> None:
        """Note that a session has ended, or could not be opened. The requests that were running fail."""
        # Messages that were only waiting for a slot get a new deadline, instead of expiring immediately.
        if self.outage is None and self._waiting and self._waiting[0].deadline < now:
            for each in self._waiting:
                each.deadline = now + MAX_WAIT_S

        self.outage = reason
        for request_id in self._running:
            self._fail(request_id, Interrupted(reason))
        for host_id in self._agent_request_ids:
            self.to_host.append(rpc.encode_again(cancellation(host_id, reason=reason)))
        for session_state in (self._running, self._agent_request_ids, self._urgent, self._replay):
            session_state.clear()

    def expire(self, now: float) -> None:
        """Refuse what has waited too long for the agent."""
        while (deadline := self.next_deadline()) is not None and deadline <= now:
            first = self._waiting[0]
            self._remove(first)
            self.failure = f"the agent is not available: {self.outage}"
            if _is_request(first.message):
                self._fail(first.message["id"], Refused(rpc.INTERNAL_ERROR, self.failure))

    def _replay_next(self) -> None:
        """Send the setup messages up to the next request. When none is left, resubscribe and end the outage."""
        while self._replay and not _is_request(self._replay[0]):
            self._urgent.append(rpc.encode_again(self._replay.popleft()))
        if self._replay:
            self._urgent.append(rpc.encode_again(self._replay[0]))
            return

        self._urgent.extend(map(rpc.encode_again, self._listens.values()))
        if self._session_count > 1 and not self.input_has_ended:
            self.failure = None
        self.outage = None
        if self._handshake_replayed:
            self.to_host.extend(map(rpc.encode_again, self._setup.missed()))

    def _fail(self, request_id: Any, error: RpcError) -> None:
        self.failure = error.message
        self.to_host.append(rpc.encode_again(rpc.error_response(request_id, error)))


def _is_request(message: Json) -> bool:
    return "id" in message
