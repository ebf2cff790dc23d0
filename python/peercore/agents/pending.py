"""Which request a stdio server's response belongs to. No I/O and no clock."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from peercore.agents import rpc
from peercore.agents.lines import Output, is_response

DOUBT_S = 2.0
"""How long a proper response may take to follow a doubtful one."""
_MAX_DOUBTS = 100


class _Doubt(NamedTuple):
    """A damaged response, or an error without an id, and the requests that it may belong to."""

    response: dict[str, Any]
    candidates: set[Any]
    due: float


class PendingRequests:
    """The requests that a server has not responded to. Times are in seconds."""

    def __init__(self) -> None:
        self.ids: dict[Any, int] = {}
        """With each, how many notifications were sent before it."""
        self.doubts: deque[_Doubt] = deque(maxlen=_MAX_DOUBTS)
        # Many servers respond to a notification with an error whose id is null, which is no request's fault.
        self._notified = self._notifications_read = 0

    def on_sent(self, message: dict[str, Any]) -> None:
        """Note a message to the server."""
        if not is_response(message) and "id" in message:
            self.ids[message["id"]] = self._notified
            return
        self._notified += 1
        match message:
            case {"method": "notifications/cancelled", "params": {"requestId": given}}:
                self.ids.pop(cancelled := self._find(given), None)
                self._keep_doubts([doubt for doubt in self.doubts if cancelled not in doubt.candidates])

    def on_output(self, output: Output, now: float) -> Output | None:
        """Return a message of the server, a response with its request's own id; None if it is held as a doubt."""
        message = output.message
        if not is_response(message):
            return output
        given = message.get("id")
        if (request_id := self._find(given)) is None:
            if given is None and message.get("error"):
                if self._notifications_read < self._notified:
                    self._notifications_read += 1
                elif self.ids:
                    self.doubts.append(_Doubt(message, set(self.ids), now + DOUBT_S))
                    return None
            return output if output.is_certain else None
        if not output.is_certain:
            self.doubts.append(_Doubt(message, {request_id}, now + DOUBT_S))
            return None
        self._settle(request_id)
        return output if type(given) is type(request_id) else Output(message | {"id": request_id})

    def overdue(self, now: float) -> Iterator[Output]:
        """Yield the doubtful responses for which no other request is left."""
        for doubt in list(self.doubts):
            if doubt.due > now or not doubt.candidates:
                continue
            if sum(other.candidates <= doubt.candidates for other in self.doubts) >= len(doubt.candidates):
                request_id = next(each for each in self.ids if each in doubt.candidates)
                doubt.candidates.clear()
                self._settle(request_id)
                yield Output(doubt.response | {"id": request_id})

    def _find(self, given: Any) -> Any:
        """Return the pending id that a server means. The official clients take "1" and 1.0 for 1."""
        if not rpc.is_id(given):
            return None
        if type(given) is float and given.is_integer():
            given = int(given)
        if given in self.ids:
            return given
        with suppress(ValueError):
            if (other := int(given) if isinstance(given, str) else str(given)) in self.ids:
                return other
        return None

    def _settle(self, request_id: Any) -> None:
        self._notifications_read = max(self._notifications_read, self.ids.pop(request_id))
        if self.doubts:
            for doubt in self.doubts:
                doubt.candidates.discard(request_id)
            self._keep_doubts([doubt for doubt in self.doubts if doubt.candidates])

    def _keep_doubts(self, doubts: list[_Doubt]) -> None:
        self.doubts = deque(doubts, _MAX_DOUBTS)
