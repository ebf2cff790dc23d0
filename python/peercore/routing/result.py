"""Routing strategies and results."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timezone
from enum import Enum
from typing import Any, List  # noqa: UP035  # v1.2's annotations

from peercore import _core


class RoutingStrategy(Enum):
    """How `MessageRouter.route_message` chooses a message's recipients.

    ``DIRECT`` sends to the target, and ``BROADCAST`` to all peers. ``MULTICAST`` sends to all agents that have a
    capability, and ``ANYCAST`` to one of them.
    """

    DIRECT = "direct"
    BROADCAST = "broadcast"
    MULTICAST = "multicast"
    ANYCAST = "anycast"


def as_strategy(value: Any) -> RoutingStrategy | None:
    """Return the strategy that `value` is or names; None for anything else.

    A member of another copy of v1.2's module counts as the one of its value.
    """
    if value.__class__ is RoutingStrategy:
        return value
    try:
        return RoutingStrategy(value.value if isinstance(value, Enum) else value)
    except ValueError:
        return None


@dataclass
class RoutingResult(_core.RoutingResult):
    """The outcome of `MessageRouter.route_message`.

    Attributes
    ----------
    success
        Whether at least one recipient has the message.
    recipients, failed_recipients
        The ids of the peers that got the message, and of the peers to which the send failed.
    timestamp
        A datetime in UTC.
    errors
        The reasons for the failures. v1.2's texts come first.
    """

    __slots__ = ()

    success: bool
    message_id: str
    recipients: List[str]  # noqa: UP006
    failed_recipients: List[str]  # noqa: UP006
    timestamp: datetime
    errors: List[str]  # noqa: UP006

    def __reduce_ex__(self, protocol: Any) -> Any:
        """Use protocol 2 or later: the older ones cannot pickle a class with a native base."""
        return super().__reduce_ex__(max(2, protocol))

    def __getstate__(self) -> dict[str, Any]:
        """The instance dictionary that a v1.2 object has, so that pickles look alike."""
        return {name: getattr(self, name) for name in self.__dataclass_fields__} | self.__dict__

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        for name, value in state.items():
            setattr(self, name, value)


# Only now, or the dataclass would have taken them for the fields' defaults.
for _name, _descriptor in _core.ROUTING_RESULT_FIELDS.items():
    setattr(RoutingResult, _name, _descriptor)
del _name, _descriptor

_core._bind_routing_result(RoutingResult, functools.partial(datetime.fromtimestamp, tz=timezone.utc))
