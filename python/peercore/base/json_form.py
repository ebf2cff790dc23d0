"""CBOR's values in JSON, for output."""

from __future__ import annotations

import json
import math
from datetime import datetime
from typing import Any


def as_json(value: Any, *, allow_nan: bool = True) -> Any:
    """Return a value with what CBOR has and JSON has not in a form of JSON's. Without `allow_nan`, NaN is None."""
    if isinstance(value, dict):
        return {_as_key(key): as_json(of, allow_nan=allow_nan) for key, of in value.items()}
    if isinstance(value, (list, tuple, set, frozenset)):
        return [as_json(each, allow_nan=allow_nan) for each in value]
    if isinstance(value, bytes):
        return {"$hex": value.hex()}
    if isinstance(value, float) and not (allow_nan or math.isfinite(value)):
        return None
    return value.isoformat() if isinstance(value, datetime) else value


def _as_key(value: Any) -> str:
    """Return the text that stands for a map's key: its own, or else that of its JSON."""
    form = as_json(value)
    return form if isinstance(form, str) else json.dumps(form)
