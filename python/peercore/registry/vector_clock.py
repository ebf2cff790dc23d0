"""Vector clocks, which show whether one version of an entry follows another or the two are concurrent."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Dict  # noqa: UP035  # v1.2's annotations


@dataclass
class VectorClock:
    """A vector clock. Its dict ``clocks`` has the number of events seen from each node id. A missing node counts 0."""

    clocks: Dict[str, int] = field(default_factory=dict)  # noqa: UP006

    def increment(self, node_id: str) -> VectorClock:
        """Return a new clock with one more event of `node_id`. This clock does not change."""
        clocks = dict(self.clocks)
        clocks[node_id] = clocks.get(node_id, 0) + 1
        return VectorClock(clocks)

    def merge(self, other: VectorClock) -> VectorClock:
        """Return a new clock that has the larger of the two clocks' counts for each node."""
        clocks = dict(self.clocks)
        for node_id, count in other.clocks.items():
            clocks[node_id] = max(clocks.get(node_id, 0), count)
        return VectorClock(clocks)

    def compare(self, other: VectorClock) -> int:
        """Return -1 when this clock happened before `other`, 1 when after, 0 when equal or concurrent."""
        before = after = False
        for node_id in self.clocks.keys() | other.clocks.keys():
            mine = self.clocks.get(node_id, 0)
            theirs = other.clocks.get(node_id, 0)
            before = before or mine < theirs
            after = after or mine > theirs
        return after - before

    def is_concurrent_with(self, other: VectorClock) -> bool:
        """Return whether each clock has seen an event that the other clock has not seen."""
        return self.compare(other) == 0 and _events(self.clocks) != _events(other.clocks)

    def to_dict(self) -> Dict[str, int]:  # noqa: UP006
        """Return the counts as a new dict."""
        return dict(self.clocks)

    @classmethod
    def from_dict(cls, data: Dict[str, int]) -> VectorClock:  # noqa: UP006
        """Create a clock from a copy of `data`. v1.2 kept the dict itself."""
        return cls(dict(data))


def _events(clocks: Mapping[str, int]) -> dict[str, int]:
    return {node_id: count for node_id, count in clocks.items() if count}
