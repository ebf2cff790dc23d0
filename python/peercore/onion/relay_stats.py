"""Which relays to avoid and which are fast, judged by the responses that came back over them."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass
from statistics import median

SUSPECT_S = 60.0
_MAX_RELAYS = 10_000


@dataclass
class _Record:
    """proven: when the last message left that came back over this relay. suspected_until, away_until, all on the loop's
    clock. latency: seconds that messages over it took, a moving mean; 0.0 while there were none."""

    proven: float = -math.inf
    suspected_until: float = -math.inf
    away_until: float = -math.inf
    latency: float = 0.0


class RelayStats:
    """Times are on one monotonic clock.

    Of a path that brought nothing back any relay may be the cause. Those over which later messages did come back are
    not, so that with some traffic suspicion soon falls on the right one. Which relays this node itself cannot reach is
    known for certain, and is kept apart: suspicion may fall on all the others at times.
    """

    def __init__(self) -> None:
        self._records: dict[str, _Record] = {}

    def responded(self, relays: Iterable[str], sent: float, latency: float | None = None) -> None:
        """Note that a message came back over these. latency: seconds, if they say something about the relays."""
        for peer_id in relays:
            record = self._record(peer_id)
            record.proven = max(record.proven, sent)
            record.suspected_until = record.away_until = -math.inf
            if latency is not None:
                record.latency += (latency - record.latency) / 8 if record.latency else latency

    def timed_out(self, relays: Iterable[str], sent: float, now: float) -> None:
        """Note that nothing has come back over these."""
        for peer_id in relays:
            record = self._record(peer_id)
            if record.proven < sent:
                record.suspected_until = now + SUSPECT_S

    def unreached(self, peer_id: str, now: float) -> bool:
        """Note that this node could make no link with a relay. Return whether that is new."""
        record = self._record(peer_id)
        before, record.away_until = record.away_until, now + SUSPECT_S
        return before <= now

    def away(self, now: float) -> set[str]:
        """Return the relays that could not be reached a short while ago."""
        return {peer_id for peer_id, record in self._records.items() if record.away_until > now}

    def suspected(self, now: float) -> set[str]:
        """Return the relays to avoid where there are others."""
        return {peer_id for peer_id, record in self._records.items() if record.suspected_until > now}

    def weights(self, favour: float) -> dict[str, float]:
        """Return how likely relays are to be drawn beside one that is not in here: quick ones more, slow ones less.

        The largest is at bound `favour` times the smallest.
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
