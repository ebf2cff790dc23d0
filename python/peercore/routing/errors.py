"""The exception with which `MessageRouter.call` reports that no agent has taken a message."""

from __future__ import annotations

from peercore.outbox.errors import RetryLater

_RETRY_AFTER_S = 5.0


class NoAgentAvailable(RetryLater):
    """No agent has the capability, or none of them got the message. It is safe to send the message again.

    This is a `RetryLater`, so a `DeliveryWorker` postpones the message without using up an attempt. Its delay is 5 s
    less the seconds that the call has `waited` for room, so that a backlog stays in line. If an agent was tried,
    ``__cause__`` is the last send's exception.
    """

    def __init__(self, message: str = "no agent is available", *, waited: float = 0.0) -> None:
        super().__init__(_RETRY_AFTER_S - waited)
        self.args = (message,)

    def __str__(self) -> str:
        return str(self.args[0])
