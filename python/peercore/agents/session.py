"""The agent's end of a session, which enforces the caller's permissions and limits.

Requests within a session bypass the checks that `Server` makes for each call. `Session` therefore wraps the raw
`Stream`: it authorizes each message, and holds one of the caller's slots for each running request. `Server` creates
it, and passes it to `Agent.serve`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from peercore.agents import rpc
from peercore.agents.rpc import Interrupted, Refused, RpcError
from peercore.agents.slots import MAX_LISTENS, Quota
from peercore.agents.stream import Stream

_LISTEN = "subscriptions/listen"


class Session:
    """JSON-RPC messages from and to one client. Its requests count as calls until their response or cancellation.

    ``check(is_request)`` raises Refused once the client may not send such a message any more. `is_away` returns whether
    its link is down. `counts` gets the outcome of each request.
    """

    def __init__(
        self,
        stream: Stream,
        quota: Quota,
        check: Callable[[bool], object],
        is_away: Callable[[], bool],
        counts: dict[str, int],
    ) -> None:
        self.is_away = is_away
        self.close = stream.close
        self._stream = stream
        self._quota = quota
        self._check = check
        self._counts = counts
        self._running: dict[Any, str] = {}  # the method of each request

    def running_calls(self) -> list[Any]:
        """Return the ids of the running requests that will end by themselves, which a subscription does not."""
        return [request_id for request_id, method in self._running.items() if method != _LISTEN]

    async def receive(self) -> tuple[dict[str, Any], bytes]:
        """Return the next allowed message, parsed and raw. Others get an error response. Raises StreamClosed."""
        while True:
            data = await self._stream.receive()
            try:
                message = rpc.read_message(data)
                self._check("method" in message and "id" in message)
                match message:
                    case {"method": method, "id": request_id}:
                        self._acquire_slot(request_id, method)
                    case {"method": "notifications/cancelled", "params": {"requestId": cancelled}}:
                        self._release_slot(rpc.find_id(cancelled, self._running))
                return message, data
            except Refused as refusal:
                self._counts["calls_refused"] += 1
                refused_id = rpc.request_id_in(data)
                # The client would take a second request's refusal for that of the first with this id.
                error = rpc.after_running(refusal) if refused_id in self._running else refusal
                await self.send_error(refused_id, error, is_running=False)

    async def send(self, data: bytes, response_to: Any = None) -> None:
        """Send the agent's message. Raises StreamClosed, ValueError.

        For a response, `response_to` is the id of the request, whose slot is released. A response above 16 MiB is
        replaced by an error.
        """
        outcome = "calls_succeeded"
        if response_to is not None:
            if len(data) > rpc.MAX_MESSAGE_BYTES:
                return await self.send_error(response_to, Interrupted(rpc.too_large(len(data))))
            if b'"error"' in data:  # a cheap test that avoids parsing most responses
                match rpc.salvage(data):
                    case {"error": {"data": {"may_have_run": _}} as error}:
                        # The agent is passing on a nested call's error, but this request has run.
                        return await self.send_error(response_to, RpcError.from_json(error))
                    case {"error": dict()}:
                        outcome = "calls_failed"
        await self._stream.send(data)
        self._release_slot(response_to, outcome)

    async def send_error(self, request_id: Any, error: RpcError, *, is_running: bool = True) -> None:
        """Respond with an error. Only a `Refused` says that the request has not run. Raises StreamClosed.

        `is_running` is False for a message that never got a slot.
        """
        error = error if isinstance(error, Refused) else rpc.after_running(error)
        try:
            data = rpc.encode(rpc.error_response(request_id, error))
        except ValueError as problem:
            data = rpc.encode(rpc.error_response(request_id, rpc.unsendable(problem)))
        await self._stream.send(data)
        if is_running:
            self._release_slot(request_id, "calls_failed")

    def end(self) -> None:
        """Release the slots of all requests that are still running."""
        for request_id in list(self._running):
            self._release_slot(request_id)

    def _acquire_slot(self, request_id: Any, method: str) -> None:
        if request_id in self._running:
            raise Refused(rpc.INVALID_REQUEST, f"a request with the id {request_id!r:.100} is running already")
        if method == _LISTEN:  # subscriptions have their own limit, since they would hold a call's slot forever
            if not self._quota.free_listens:
                raise Refused(rpc.INTERNAL_ERROR, f"the caller has {MAX_LISTENS} subscriptions on this node: end one")
            self._quota.free_listens -= 1
        elif self._quota.free_calls:
            self._quota.free_calls -= 1
        else:  # waiting would hold up the cancellations and responses behind it
            raise self._quota.busy()
        self._running[request_id] = method

    def _release_slot(self, request_id: Any, outcome: str = "calls_cancelled") -> None:
        if rpc.is_id(request_id) and request_id in self._running:
            self._counts[outcome] += 1
            if self._running.pop(request_id) == _LISTEN:
                self._quota.free_listens += 1
            else:
                self._quota.end_call()
