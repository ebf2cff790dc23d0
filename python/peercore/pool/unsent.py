"""Tells a caller that the recipient of a failed send certainly did not take the message.

Only then may the router give an anycast to another agent. An error's class cannot show it: a refused connection may
follow a redirect, or an attempt that timed out. The sender knows, so it puts a *mark* on its exception.

v1.2's ``send_message`` returns False instead of raising. peercore's own implementations of it therefore also *report*
to a context variable, which the router reads as soon as the call has returned.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

_MARK = "_peercore_unsent"  # cpp/bindings/node/node_host.cpp sets it too
_reporters: list[Callable[..., Any]] = []
_report: ContextVar[bool] = ContextVar("peercore_unsent", default=False)


def mark[Error: BaseException](error: Error, is_unsent: bool = True) -> Error:
    """Record in an exception whether the recipient certainly did not take the message. Return the exception."""
    vars(error)[_MARK] = is_unsent  # an application's exception may forbid `setattr`, as a frozen dataclass does
    return error


def is_marked(error: BaseException) -> bool:
    """Return whether an exception says that the recipient certainly did not take the message."""
    return vars(error).get(_MARK) is True


def reporter[Function: Callable[..., Any]](send_message: Function) -> Function:
    """Decorate a ``send_message`` that has called `report` whenever it returns False."""
    _reporters.append(send_message)
    return send_message


def report(is_unsent: bool) -> None:
    """Record whether the recipient certainly did not take the message of the running ``send_message``."""
    _report.set(is_unsent)


def was_reported(send_message: Callable[..., Any]) -> bool:
    """Return whether the message was certainly not taken, after `send_message` has returned False in this task.

    A wrapper or an override does not count, because it may also have sent the message in another way.
    """
    return _report.get() and getattr(send_message, "__func__", send_message) in _reporters
