"""Turns the outcomes of sends into what the caller of `route_message` is told."""

from __future__ import annotations

from collections.abc import Mapping

Delivery = tuple[list[str], list[str], list[str]]
"""Recipients, failed recipients, errors."""
Outcome = bool | Exception
"""Of one send: whether the message arrived, or what the send raised."""


def failed_direct(target: str, outcome: Outcome) -> Delivery:
    """Return what the caller is told when the only recipient was not reached."""
    return [], [target], ["Send failed", *([describe(outcome)] if isinstance(outcome, Exception) else [])]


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


def describe(error: Exception) -> str:
    """Return an error's type and text."""
    try:
        return f"{type(error).__name__}: {error}"
    except Exception:  # its __str__ raises
        return type(error).__name__
