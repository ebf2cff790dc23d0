"""The strategy that a caller passes to `MessageRouter.route_message`, and the result that the caller gets back.

v1.2's result is a dataclass with three lists and a timestamp, but most callers read only ``success``. Our dataclass
therefore stores its fields in a C++ base class. After a successful direct send, that class creates the lists and the
timestamp only when they are first read.

The C++ router creates results without calling ``__init__``. A new field must therefore also be added to
``routing_result.hpp`` and ``routing_result.cpp`` in ``cpp/bindings/routing``.
"""

from __future__ import annotations

import functools
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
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
    """Convert an enum member, or a value such as ``"direct"``, to a strategy. Return None if it is unknown.

    Members of other enums are matched by value. An application can import v1.2's module both as ``message_router`` and
    as ``services.message_router``, and each import of the original file defines its own ``RoutingStrategy``.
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
        The reasons for the failures. The list begins with the messages that v1.2 reports, such as ``"Send failed"``.
        Further details, such as the exception, follow them.
    """

    # The C++ base class already has the fields, a `__dict__` for any other attributes, and weak reference support.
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
        """Return the state in the form that v1.2 pickles. Our `__dict__` lacks the fields, so they are added here."""
        return {name: getattr(self, name) for name in self.__dataclass_fields__} | self.__dict__

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        for name, value in state.items():
            setattr(self, name, value)


# Install the C++ accessors of the fields. If the class inherited them, `@dataclass` would mistake them for defaults.
for _name, _descriptor in _core.ROUTING_RESULT_FIELDS.items():
    setattr(RoutingResult, _name, _descriptor)
del _name, _descriptor

# Tell the C++ router which class to instantiate, and how to convert seconds since the epoch to a `timestamp`.
_core._bind_routing_result(RoutingResult, functools.partial(datetime.fromtimestamp, tz=UTC))
