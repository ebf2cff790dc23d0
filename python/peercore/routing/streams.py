"""Keeps a streamed reply's send running until the stream ends."""

from __future__ import annotations

from dataclasses import dataclass

from peercore.pool.stream_end import StreamEnd
from peercore.routing.call_counts import CallCounts
from peercore.routing.delivery import Send
from peercore.routing.errors import name_agent
from peercore.routing.fleets import Fleets


@dataclass(slots=True)
class RunningStream:
    """The `StreamWatcher` of a response that `MessageRouter.call` has returned. It ends the send and the call."""

    fleets: Fleets
    counts: CallCounts
    capability: str
    send: Send
    may_eject: bool

    def on_end(self, end: StreamEnd) -> None:
        """Record the outcome, and then free the agent's slot."""
        ejections = self.fleets.ejections
        try:
            if end is StreamEnd.BROKEN:
                self.counts.end_failed()
                if self.may_eject:
                    ejections.record(self.capability, self.send, ConnectionError("its stream broke or timed out"))
                return
            if end is StreamEnd.COMPLETE:
                self.counts.end_replied()
            else:  # OpenAI's clients leave at the last event, so this also shows a working agent
                self.counts.end_cancelled()
                self.counts.note_response()
            if ejections.streaks:
                ejections.record(self.capability, self.send, True)
        finally:
            self.fleets.balancer.end_send(self.send[0], end is not StreamEnd.BROKEN)

    def annotate(self, error: Exception) -> None:
        """Name the agent."""
        name_agent(error, self.send[0], is_own=True)
