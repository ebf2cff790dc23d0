"""Bounds the metrics of a pool, whose peers have some 50 time series each.

The first `MAX_PEERS` peers keep their own figures, and all others are summed under the peer id `OTHER_PEERS`.
Prometheus takes a counter that falls for a restart, and one that jumps for traffic. Therefore:

- A peer stays on its side until it is unregistered. A place that becomes free goes to the next new peer.
- The summed counters add up each peer's increases, so they keep the counts of peers that have left.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from peercore.metrics.components import Component, sources_of
from peercore.metrics.reading import MAX_PEERS, Figures

OTHER_PEERS = "(other)"

_BREAKER_STATE = "breaker_state"


class PeerLimit:
    """Applies the limit to successive readings of one pool. Not thread-safe; the readings must be in order."""

    def __init__(self, component: Component) -> None:
        gauges = [each for each in component.metrics if each.kind == "gauge" and each.source != _BREAKER_STATE]
        self._counter_names = sources_of(each for each in component.metrics if each.kind != "gauge")
        self._gauges = {name: sum if each.summed else _largest for each in gauges for name in sources_of([each])}
        self._own: set[str] = set()
        self._others: dict[str, Figures] = {}  # as of the last reading
        self._counters: Figures = {}  # of all peers that were ever among the others

    def apply(self, peers: dict[str, Figures]) -> dict[str, Figures]:
        """Return the figures to show, by peer. Of a summed peer, that is only its breaker's state while it is open."""
        self._own.intersection_update(peers)
        for peer_id in peers:
            if len(self._own) == MAX_PEERS:
                break
            if peer_id not in self._others:
                self._own.add(peer_id)
        shown = {peer_id: figures for peer_id, figures in peers.items() if peer_id in self._own}
        others = {peer_id: figures for peer_id, figures in peers.items() if peer_id not in self._own}
        if others or self._counters:
            shown[OTHER_PEERS] = self._sum(others)
        for peer_id, figures in others.items():
            if figures.get(_BREAKER_STATE, {}).get("open"):
                shown[peer_id] = {"circuit_state": "open", _BREAKER_STATE: {"open": True}}
        return shown

    def _sum(self, others: dict[str, Figures]) -> Figures:
        before = [self._others.get(peer_id, {}) for peer_id in others]
        now = list(others.values())
        self._counters = _increased(self._counters, before, now, self._counter_names)
        self._others = others
        return self._counters | {name: of(each.get(name, 0) for each in now) for name, of in self._gauges.items()}


def _increased(totals: Figures, before: list[Figures], now: list[Figures], names: Iterable[Any]) -> Figures:
    """Return `totals` plus each peer's increase of the counters `names`. A counter may be a mapping of counters."""
    totals = dict(totals)
    for name in names:
        example = next((each[name] for each in now if name in each), None)
        if isinstance(example, dict):
            inner_before, inner_now = ([each.get(name, {}) for each in side] for side in (before, now))
            totals[name] = _increased(totals.get(name, {}), inner_before, inner_now, set().union(*inner_now))
        elif example is not None:
            pairs = zip(before, now, strict=True)
            increases = [change for old, new in pairs if (change := new.get(name, 0) - old.get(name, 0)) > 0]
            totals[name] = totals.get(name, 0) + sum(increases)
    return totals


def _largest(numbers: Iterable[float]) -> float:
    return max(numbers, default=0)
