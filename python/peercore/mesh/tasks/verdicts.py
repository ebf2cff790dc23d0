"""What one run of a worker has said about the jobs that it takes. It outlasts a session, and reads no clock."""

from __future__ import annotations

import math

from peercore.mesh.tasks.backlog import Lane

_SILENCE_S = 5.0
"""A worker that is asked each second, and has not responded for so long, is unreachable."""
_REFUSAL_S = 60.0
"""Only an attempt shows that a function in `allow` has changed its mind about an author. So a refusal has to expire."""


class Verdicts:
    """Unlike the pause after a refusal, these decide whether an heir should have a job at all."""

    def __init__(self) -> None:
        self._denied: frozenset[str] = frozenset()
        self._revision: object = None
        self._heard_at = -math.inf
        self._refused_at: dict[tuple[object, ...], float] = {}

    def on_ping(self, denied: frozenset[str], revision: object, now: float) -> None:
        """Note the routes that do not admit this member. A new `revision` ends the refusals."""
        if revision != self._revision:
            self._refused_at.clear()
        self._denied, self._revision, self._heard_at = denied, revision, now

    def on_refusal(self, lane: Lane, now: float) -> None:
        """Note that the worker does not take a job's author or its fields."""
        self._refused_at = {key: at for key, at in self._refused_at.items() if now < at + _REFUSAL_S}
        self._refused_at[_key_of(lane)] = now

    def admits_owner(self, lane: Lane, now: float) -> bool:
        """Return whether the worker responds, and takes such jobs from this member."""
        return now < self._heard_at + _SILENCE_S and lane.demand.route not in self._denied

    def has_refused(self, lane: Lane, now: float) -> bool:
        """Return whether the refusal of such a job still holds."""
        return now < self._refused_at.get(_key_of(lane), -math.inf) + _REFUSAL_S


def _key_of(lane: Lane) -> tuple[object, ...]:
    return lane.demand.route, lane.shape, lane.foreign_author
