"""The fallback for values that the C++ JSON encoder does not handle. It uses the standard library."""

from __future__ import annotations

import json
from typing import Any


def json_text(value: Any, separators: tuple[str, str] | None = None) -> str:
    """Return `json.dumps(value)`, but raise ValueError in place of RecursionError."""
    try:
        return json.dumps(value, separators=separators)
    except RecursionError:
        raise ValueError("the value is nested too deeply to be written as JSON: flatten it") from None
