"""Converts limiter options that arrive as strings, such as values from environment variables or files."""

from __future__ import annotations

_FLAGS = {
    **dict.fromkeys(("true", "yes", "on", "1"), True),
    **dict.fromkeys(("false", "no", "off", "0", ""), False),
}


def flag(name: str, value: object) -> bool:
    """Return `value` as a boolean; the text "false" is False. Raises ValueError for text that is no boolean."""
    if not isinstance(value, str):
        return bool(value)
    try:
        return _FLAGS[value.strip().lower()]
    except KeyError:
        raise ValueError(f"{name} must be True or False, got {value!r}") from None


def seconds(name: str, value: float | str) -> float:
    """Return `value`, as a number if it is text. Raises ValueError for text that is no number."""
    try:
        return float(value) if isinstance(value, str) else value
    except ValueError:
        raise ValueError(f"{name} must be a number of seconds, got {value!r}") from None
