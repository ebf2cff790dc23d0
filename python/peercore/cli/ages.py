"""Parses the ages that options such as ``--older-than`` and ``--since`` take."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta

import typer

_AGE_PART = re.compile(r"\s*(\d+(?:\.\d+)?)\s*([A-Za-z]+)\s*", re.ASCII)
_UNITS = {
    word: unit
    for unit, short in {"seconds": "sec", "minutes": "min", "hours": "hr", "days": "d", "weeks": "wk"}.items()
    for word in (unit[0], short, short + "s", unit[:-1], unit)
}


def moment_ago(age: str, option: str) -> datetime:
    """Return the time `age` ago, such as ``90s``, ``1h30m`` or ``1.5 days``. Raises typer.BadParameter."""
    parts = _AGE_PART.findall(age)
    # "M" means months to some and minutes to others.
    if not parts or _AGE_PART.sub("", age) or any(unit == "M" or unit.lower() not in _UNITS for _, unit in parts):
        raise typer.BadParameter(
            f"{age!r} is not a valid age; use a duration such as 90s, 30m, 12h, 7d, 2w or 1h30m",
            param_hint=option,
        )
    try:
        length = sum((timedelta(**{_UNITS[unit.lower()]: float(number)}) for number, unit in parts), timedelta())
        return datetime.now(UTC) - length
    except OverflowError:
        raise typer.BadParameter(
            f"{age!r} is too large: the cutoff would be before the year 1", param_hint=option
        ) from None
