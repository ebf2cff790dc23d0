"""The errors of `MessageRouter.call`."""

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


def name_agent(error: Exception, agent: str, *, is_own: bool) -> None:
    """Say in an error which agent has failed, without changing its class.

    If the error `is_own`, which means that peercore has made it, its text gets the name. An application may compare the
    arguments of its own errors, so those get a note, which tracebacks and dead letters show.
    """
    name = f"at agent {agent!r}"
    if is_own and error.args == (str(error),):
        error.args = (f"{error} ({name})",)
    elif is_own and not error.args and not str(error):
        error.args = (name,)
    elif isinstance(notes := vars(error).setdefault("__notes__", []), list) and name not in notes:
        notes.append(name)  # a frozen dataclass would reject `add_note`
