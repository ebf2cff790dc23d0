"""What the servers of tests and benchmarks respond with, the same bytes on each."""

from __future__ import annotations

import json
from typing import Any

SMALL: dict[str, Any] = {"id": 17, "status": "ok", "peer": "agent-4", "load": 0.25, "queued": 3, "alive": True}
MEDIUM: dict[str, Any] = {
    "peers": [
        {
            "entity_id": f"agent-{number}",
            "endpoint": f"http://10.0.0.{number}:8000",
            "capabilities": ["chat", "search", "translate"],
            "version": number * 1009,
            "load": number / 16,
            "alive": number % 5 != 0,
            "region": None,
        }
        for number in range(13)
    ]
}

SMALL_JSON = json.dumps(SMALL).encode()
"""At most 100 bytes."""
MEDIUM_JSON = json.dumps(MEDIUM).encode()
"""2.3 KB."""
LARGE = bytes(range(256)) * 4096
"""1 MB."""
POSTED_JSON = b'{"received": true}'
"""The response to every POST."""

JSON = "application/json"
BODIES = {"/small": (JSON, SMALL_JSON), "/medium": (JSON, MEDIUM_JSON), "/large": ("application/octet-stream", LARGE)}
"""Path -> content type and body."""
SINK = "/sink"
"""The path that takes what is posted."""
