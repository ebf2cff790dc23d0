"""The exceptions with which application code tells peercore whether and when to retry it."""

from __future__ import annotations

from datetime import timedelta

from peercore.base.options import read_number


class RetryLater(Exception):
    """Raise this to have the work retried after a delay, without using up an attempt.

    Use it when the work itself is fine, but something that it depends on is unavailable or overloaded. It does not
    extend the work's expiry time.

    Parameters
    ----------
    seconds
        The delay, as a number or a timedelta. A negative delay counts as 0. The component that retries the work may
        limit the delay. The ``seconds`` attribute holds it as a float.

    Raises
    ------
    TypeError, ValueError
        `seconds` is not a number.
    """

    seconds: float = 0.0

    def __init__(self, seconds: float | timedelta) -> None:
        if isinstance(seconds, timedelta):
            seconds = seconds.total_seconds()
        self.seconds = max(0.0, read_number("seconds", seconds))
        super().__init__(self.seconds)  # unpickling passes `args` to the constructor

    def __str__(self) -> str:
        return f"retry in {self.seconds:g} s"


class DoNotRetry(Exception):
    """Raise this when no retry can succeed. The work fails at once, however many attempts it has left."""


def ungrouped(error: BaseException) -> BaseException:
    """Return the `RetryLater` or `DoNotRetry` on which all errors in an exception group agree, or else `error`.

    A task group wraps even a single exception. Of several delays, the longest applies.
    """
    inside = errors_inside(error)
    postponements = [each for each in inside if isinstance(each, RetryLater)]
    if inside and len(postponements) == len(inside):
        return max(postponements, key=lambda each: each.seconds)
    if inside and all(isinstance(each, DoNotRetry) for each in inside):
        return inside[0]
    return error


def drop_tracebacks(error: BaseException | None) -> None:
    """Remove the tracebacks of an error that has been dealt with, and of the errors that led to it.

    A traceback holds its frames and their callers, and some of those hold the error. Such a cycle would keep a failed
    message and its response in memory until the garbage collector runs, which goes by objects and not by bytes.
    """
    unvisited = [error]
    visited: set[int] = set()
    while unvisited:
        if (each := unvisited.pop()) is not None and id(each) not in visited:
            visited.add(id(each))
            BaseException.with_traceback(each, None)  # an assignment would fail for a frozen dataclass
            unvisited += (each.__cause__, each.__context__)
            unvisited += each.exceptions if isinstance(each, BaseExceptionGroup) else ()


def errors_inside(error: BaseException) -> list[BaseException]:
    """Return the errors in an exception group and in its nested groups, in order. Any other error has none."""
    found: list[BaseException] = []
    unvisited: list[BaseException] = [error] if isinstance(error, BaseExceptionGroup) else []
    while unvisited:
        if isinstance(each := unvisited.pop(), BaseExceptionGroup):
            unvisited.extend(reversed(each.exceptions))
        else:
            found.append(each)
    return found
