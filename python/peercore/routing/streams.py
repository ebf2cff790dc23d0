"""Keeps a streamed reply's send running until the stream ends."""

from __future__ import annotations

from dataclasses import dataclass

from peercore._core import Send
from peercore.pool.stream_end import StreamEnd
from peercore.routing.call_counts import CallCounts
from peercore.routing.errors import name_agent
from peercore.routing.fleets import Fleets
from peercore.routing.line import Line


@dataclass(slots=True)
class RunningStream:
    """The `StreamWatcher` of a response that `MessageRouter.call` has returned. It ends the send and the call."""

    fleets: Fleets
    line: Line
    counts: CallCounts
    send: Send
    may_eject: bool

    def on_end(self, end: StreamEnd) -> None:
        """Record the outcome, and then free the agent's slot."""
        if end is StreamEnd.BROKEN:
            self._end_broken()
            return
        if end is StreamEnd.COMPLETE:
            self.counts.end_replied()
        else:  # OpenAI's clients leave at the last event, so this also shows a working agent
            self.counts.end_cancelled()
            self.counts.note_response()
        self.fleets.ejections.end_succeeded(self.send)

    def _end_broken(self) -> None:
        self.counts.end_failed()
        try:
            if self.may_eject and self.fleets.is_listed(self.send):
                self.fleets.ejections.record_error(self.send, ConnectionError("its stream broke or timed out"))
        finally:
            self.send.end()
            self.line.schedule()

    def annotate(self, error: Exception) -> None:
        """Name the agent."""
        name_agent(error, self.send.agent, is_own=True)
