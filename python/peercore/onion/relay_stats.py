"""Tracks which relays to avoid and which are fast, for the router's choice of paths.

A sender cannot see which relay lost a message, so a timeout makes the whole path suspect. A response clears every relay
that it passed through, which soon narrows the suspicion to the faulty one. Relays that this node cannot reach itself
are tracked separately, because that failure is certain, while suspicion can at times fall on all relays.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass
from statistics import median

SUSPECT_S = 60.0
_MAX_RELAYS = 10_000


@dataclass
class _Record:
    """The observations of one relay."""

    proven: float = -math.inf  # the send time of the latest message that got a response over this relay
    suspected_until: float = -math.inf
    away_until: float = -math.inf  # it counts as unreachable until then
    latency: float = 0.0  # the moving average of round trips over it in seconds; 0.0 without samples


class RelayStats:
    """The observations of all relays. All times are on the event loop's monotonic clock."""

    def __init__(self) -> None:
        self._records: dict[str, _Record] = {}

    def responded(self, relays: Iterable[str], sent: float, latency: float | None = None) -> None:
        """Record a response over these relays. Give `latency`, in seconds, only if it reflects their speed."""
        for peer_id in relays:
            record = self._record(peer_id)
            record.proven = max(record.proven, sent)
            record.suspected_until = record.away_until = -math.inf
            if latency is not None:
                record.latency += (latency - record.latency) / 8 if record.latency else latency

    def timed_out(self, relays: Iterable[str], sent: float, now: float) -> None:
        """Suspect the relays of an unanswered message, except those that have since carried another successfully."""
        for peer_id in relays:
            record = self._record(peer_id)
            if record.proven < sent:
                record.suspected_until = now + SUSPECT_S

    def unreached(self, peer_id: str, now: float) -> bool:
        """Note that this node could make no link with a relay. Return whether that is new."""
        record = self._record(peer_id)
        before = record.away_until
        record.away_until = now + SUSPECT_S
        return before <= now

    def away(self, now: float) -> set[str]:
        """Return the relays that could not be reached a short while ago."""
        return {peer_id for peer_id, record in self._records.items() if record.away_until > now}

    def suspected(self, now: float) -> set[str]:
        """Return the relays to avoid where there are others."""
        return {peer_id for peer_id, record in self._records.items() if record.suspected_until > now}

    def weights(self, favour: float) -> dict[str, float]:
        """Return selection weights, inversely proportional to latency. A median or unlisted relay has the weight 1.

        The largest weight is at most `favour` times the smallest.
        """
        if favour <= 1:
            return {}
        times = {peer_id: record.latency for peer_id, record in self._records.items() if record.latency}
        if not times:
            return {}
        usual = median(times.values())
        bound = math.sqrt(favour)
        return {peer_id: min(max(usual / latency, 1 / bound), bound) for peer_id, latency in times.items()}

    def _record(self, peer_id: str) -> _Record:
        if peer_id not in self._records and len(self._records) >= _MAX_RELAYS:
            del self._records[next(iter(self._records))]
        return self._records.setdefault(peer_id, _Record())
