"""Turns the outcomes of sends into the three lists of a `RoutingResult`. `MessageRouter` calls these functions.

Applications may compare error strings, so we keep both of v1.2's formats: "Send failed" for a direct message, and
"Failed to send to PEER" for each peer of a multicast. If a send raised an exception, its description is added.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from operator import countOf

Delivery = tuple[list[str], list[str], list[str]]
"""The ids of the peers that got the message, the ids of those that did not, and the error messages."""
Outcome = bool | Exception
"""The result of one send: whether the message arrived, or the exception that the send raised.

A peer service may return any value. The router converts it to a bool, in its native `_send` or in `_deliver_broadcast`.
Test for success with ``is True``, because an exception is truthy too.
"""


def summarize_direct(target: str, outcome: Outcome) -> Delivery:
    """Return what the caller is told about the send to a message's only recipient."""
    if outcome is True:
        return [target], [], []
    return [], [target], ["Send failed", *([describe(outcome)] if isinstance(outcome, Exception) else [])]


def all_arrived(outcomes: Mapping[str, Outcome]) -> bool:
    """Return whether every send has succeeded."""
    return countOf(outcomes.values(), True) == len(outcomes)


def summarize(outcomes: Mapping[str, Outcome]) -> Delivery:
    """Return what the caller is told about the sends to several peers."""
    recipients = []
    failed = []
    errors = []
    for peer, outcome in outcomes.items():
        if outcome is True:
            recipients.append(peer)
        else:
            failed.append(peer)
            reason = f": {describe(outcome)}" if isinstance(outcome, Exception) else ""
            errors.append(f"Failed to send to {peer}{reason}")
    return recipients, failed, errors


def summarize_anycast(outcomes: Mapping[str, Outcome], notes: Iterable[str] = ()) -> Delivery:
    """Return what the caller is told about the attempts of an anycast. `notes` come before the attempts' errors."""
    recipients, failed, errors = summarize(outcomes)
    return recipients, failed, [*notes, *errors] if recipients else ["Send failed", *notes, *errors]


def status_of(error: Exception) -> int | None:
    """Return the HTTP status that an error stands for, if any."""
    status = getattr(error, "status", None)
    return status if isinstance(status, int) else None


def describe(error: Exception) -> str:
    """Return an error's type and text."""
    try:
        return f"{type(error).__name__}: {error}"
    except Exception:  # its __str__ raises
        return type(error).__name__
