"""Converts marketplace listings to agent entries.

A marketplace may write a ``listings`` key into ``registry.json``. v1.2 loads each listing as an agent, so
`registry_file` does the same.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any

from peercore.registry.service_info import Record, moment


def entry_of_listing(listing_id: str, listing: Any, now: datetime) -> Record:
    """Return the agent's entry for a listing. Raises TypeError if the listing is no object."""
    if not isinstance(listing, dict):
        raise TypeError(f"an object is expected, not {type(listing).__name__}")
    try:
        created = moment(listing["created_at"], "created_at")
    except KeyError, TypeError, ValueError:
        created = now
    return {
        "entity_id": listing_id,
        "entity_name": f"{listing.get('provider_id', 'unknown')}/{listing.get('name', listing_id)}",
        "endpoint": listing.get("endpoint", ""),
        "capabilities": listing.get("capabilities", []),
        "registered_at": created.isoformat(),
        "last_heartbeat": now.isoformat(),
        "solana_address": None,
    }
