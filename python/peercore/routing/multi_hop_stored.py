"""A message as v1.2 stores it: what both the JSON file and the lasting queue hold."""

from __future__ import annotations

import json
from datetime import datetime, timezone
from typing import Any

from peercore import _core


def restore(forwarding: _core.HopForwarding, stored: Any, max_retries: int) -> bool:
    """Give the decider back an entry of the storage file or its JSON text; False if it is no message."""
    try:
        return _restore(forwarding, json.loads(stored) if isinstance(stored, str) else stored, max_retries)
    except (KeyError, TypeError, AttributeError, ValueError, OverflowError, RecursionError):
        return False


def _restore(forwarding: _core.HopForwarding, stored: Any, max_retries: int) -> bool:
    forward = {
        "original_sender": stored["original_sender"],
        "final_destination": stored["final_destination"],
        "path": stored.get("path", []),
        "hop_count": stored.get("hop_count", 0),
        "max_hops": stored.get("max_hops", 10),
        "ttl": stored.get("ttl", 3600),
        "expires_at": stored["expires_at"],
    }
    if "signature" in stored:
        forward["signature"] = stored["signature"]
    wire = {"message_id": stored["message_id"], "forward": forward, "payload": stored["payload"]}
    created = datetime.fromisoformat(stored["created_at"].replace("Z", "+00:00"))
    created = created if created.tzinfo else created.replace(tzinfo=timezone.utc)  # fault B-F20
    created_us = int(created.timestamp() * 1_000_000)
    status, retries = stored.get("status", "pending"), stored.get("retry_count", 0)
    return bool(forwarding.restore(wire, status, created_us, retries, max_retries))
