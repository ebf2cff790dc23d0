"""Tells a caller that the recipient of a failed send certainly did not take the message, and why.

Only then may the router give a job to another agent, or the queue try again without using up an attempt. An error's
class cannot show it: a refused connection may follow a redirect, or an attempt that timed out. The sender knows, so it
puts a *mark* on its exception. A class that is raised only before sending has the mark as an attribute instead.

v1.2's ``send_message`` returns False instead of raising. peercore's own implementations of it therefore also *report*
to a context variable, which the router reads as soon as the call has returned.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from enum import Enum, auto
from typing import Any


class Unsent(Enum):
    """Why a recipient certainly did not take a message."""

    INVALID = auto()
    """Its address, a setting or the message is unusable."""
    UNREACHABLE = auto()
    """No connection was made."""
    SILENT = auto()
    """The attempt to connect timed out."""
    BREAKER_OPEN = auto()
    """Its circuit breaker allowed no attempt."""
    SATURATED = auto()
    """A limit on this side had no room: the connections to it, its send queue, or its rate of messages."""
    REFUSED = auto()
    """It has said that it did not start the work."""


_reporters: list[Callable[..., Any]] = []
_report: ContextVar[Unsent | None] = ContextVar("peercore_unsent", default=None)


def mark[Error: BaseException](error: Error, reason: Unsent | None) -> Error:
    """Record in an exception why its message was not taken, or with None that it may have been. Return it."""
    vars(error)["_unsent"] = reason  # an application's exception may forbid `setattr`, as a frozen dataclass does
    return error


def is_marked(error: BaseException) -> bool:
    """Return whether one of peercore's senders has raised an error, even if the message may have been taken."""
    return hasattr(error, "_unsent")


def reason_of(error: BaseException | None) -> Unsent | None:
    """Return why the message of a failed send was certainly not taken, or None if it may have been."""
    reason = getattr(error, "_unsent", None)
    return reason if type(reason) is Unsent else None


def reporter[Function: Callable[..., Any]](send_message: Function) -> Function:
    """Decorate a ``send_message`` that has called `report` whenever it returns False."""
    _reporters.append(send_message)
    return send_message


def report(reason: Unsent | None) -> None:
    """Record what `mark` would, for the running ``send_message``."""
    _report.set(reason)


def reported_reason(send_message: Callable[..., Any]) -> Unsent | None:
    """Return what `send_message` has reported, after it has returned False in this task.

    A wrapper or an override does not count, because it may also have sent the message in another way.
    """
    return _report.get() if getattr(send_message, "__func__", send_message) in _reporters else None
