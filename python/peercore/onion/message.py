"""What a handler is given for a message that came over onion relays."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class AnonymousMessage:
    """A message without a sender. Like a `peercore.Message`, with a method `reply`."""

    type: str
    payload: Any = field(repr=False)  # keep it out of logs
    id: str
    _answer: Callable[[Any], bool] = field(repr=False, compare=False)
    sender: str = field(default="", init=False)
    verified: bool = field(default=False, init=False)
    anonymous: bool = field(default=True, init=False)

    def reply(self, payload: Any) -> bool:
        """Respond now, instead of with the handler's result. False if this is no request, or it has a response."""
        return self._answer(payload)
