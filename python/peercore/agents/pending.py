"""Matches a stdio server's responses to the pending requests, even if they are damaged or lack an id.

Without a match, a caller would wait forever. But what looks like a damaged response may be a log line, and an error
without an id may belong to any request. Such an *uncertain* response is held back for a while. It is dropped if the
real responses arrive, and otherwise assigned to a request by elimination.

This module does no I/O and reads no clock. `Process` drives it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from peercore.agents import rpc
from peercore.agents.lines import Output, is_response

HOLD_BACK_S = 2.0
"""How long an uncertain response is held back, in case the real one follows."""
_MAX_UNCERTAIN = 100


class _UncertainResponse(NamedTuple):
    """A damaged response, or an error without an id, and the requests that it may belong to."""

    response: dict[str, Any]
    candidates: set[Any]
    due: float


class PendingRequests:
    """The requests that a server has not responded to. Times are in seconds."""

    def __init__(self) -> None:
        self.ids: dict[Any, int] = {}
        """Maps each pending request's id to the number of notifications that were sent before it."""
        self.uncertain: deque[_UncertainResponse] = deque(maxlen=_MAX_UNCERTAIN)
        # Many servers respond to a notification with an error whose id is null. Such an error is blamed on a request
        # only once every notification is accounted for. Responses to the server count as notifications here.
        self._notifications_sent = 0
        self._notifications_read = 0

    def on_sent(self, message: dict[str, Any]) -> None:
        """Note a message to the server."""
        if not is_response(message) and "id" in message:
            self.ids[message["id"]] = self._notifications_sent
            return
        self._notifications_sent += 1
        match message:
            case {"method": "notifications/cancelled", "params": {"requestId": given}}:
                cancelled = self._find(given)
                self.ids.pop(cancelled, None)
                self._set_uncertain([held for held in self.uncertain if cancelled not in held.candidates])

    def on_output(self, output: Output, now: float) -> Output | None:
        """Return the message to forward, or None if it is held back or dropped.

        A response gets its request's exact id.
        """
        message = output.message
        if not is_response(message):
            return output

        given = message.get("id")
        if (request_id := self._find(given)) is None:
            if given is None and message.get("error"):
                if self._notifications_read < self._notifications_sent:
                    self._notifications_read += 1
                elif self.ids:
                    self.uncertain.append(_UncertainResponse(message, set(self.ids), now + HOLD_BACK_S))
                    return None
            return output if output.is_certain else None

        if not output.is_certain:
            self.uncertain.append(_UncertainResponse(message, {request_id}, now + HOLD_BACK_S))
            return None
        self._complete(request_id)
        return output if type(given) is type(request_id) else Output(message | {"id": request_id})

    def overdue(self, now: float) -> Iterator[Output]:
        """Yield the held-back responses that are due and can be assigned to a request."""
        for held in list(self.uncertain):
            if held.due > now or not held.candidates:
                continue
            # Wait until there is an uncertain response for every candidate. Until then, one may just be slow.
            responses = sum(other.candidates <= held.candidates for other in self.uncertain)
            if responses >= len(held.candidates):
                request_id = next(each for each in self.ids if each in held.candidates)
                held.candidates.clear()
                self._complete(request_id)
                yield Output(held.response | {"id": request_id})

    def _find(self, given: Any) -> Any:
        """Return the pending id that a server means. The official clients take "1" and 1.0 for 1."""
        if not rpc.is_id(given):
            return None
        if type(given) is float and given.is_integer():
            given = int(given)
        if given in self.ids:
            return given
        with suppress(ValueError):
            other = int(given) if isinstance(given, str) else str(given)
            if other in self.ids:
                return other
        return None

    def _complete(self, request_id: Any) -> None:
        """Remove a request that has its response. The server has then also read all earlier notifications."""
        self._notifications_read = max(self._notifications_read, self.ids.pop(request_id))
        if self.uncertain:
            for held in self.uncertain:
                held.candidates.discard(request_id)
            self._set_uncertain([held for held in self.uncertain if held.candidates])

    def _set_uncertain(self, uncertain: list[_UncertainResponse]) -> None:
        self.uncertain = deque(uncertain, _MAX_UNCERTAIN)
