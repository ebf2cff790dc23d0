"""Converts decoded CBOR payloads for output as JSON, as on the command line and in the HTTP gateway.

CBOR has bytes, sets, datetimes and non-string keys, which JSON lacks. The conversion is lossy, and has no inverse.
"""

from __future__ import annotations

import json
import math
from datetime import datetime
from typing import Any


def as_json(value: Any, *, allow_nan: bool = True) -> Any:
    """Return a copy of `value` for `json.dumps`. Without `allow_nan`, NaN and the infinities become None."""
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
    """Return a map's key as a string. A key that does not convert to a string is serialized as JSON."""
    form = as_json(value)
    return form if isinstance(form, str) else json.dumps(form)
