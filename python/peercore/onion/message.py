"""The message object that `Inbox` passes to handlers. It mirrors `peercore.Message`, so one handler serves both."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class AnonymousMessage:
    """The message that a handler receives over onion relays.

    It has the attributes of a `peercore.Message`, and also the method `reply`. Its ``sender`` is empty, its
    ``anonymous`` is True, and its ``verified`` is False.
    """

    type: str
    payload: Any = field(repr=False)  # keep it out of logs
    id: str
    _answer: Callable[[Any], bool] = field(repr=False, compare=False)
    sender: str = field(default="", init=False)
    verified: bool = field(default=False, init=False)
    anonymous: bool = field(default=True, init=False)

    def reply(self, payload: Any) -> bool:
        """Respond to the request at once. The handler's result is then ignored.

        The method returns False if the message is not a request, or if the request already has a response.
        """
        return self._answer(payload)
