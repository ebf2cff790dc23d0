"""Sums the reports of a program's worker processes, for `collector`.

Prometheus counters must not decrease when a worker exits or unregisters a pool's peer, so its last counts stay in the
sums. A forked worker starts with a copy of its parent's counters, which are subtracted so that they count only once.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any

from peercore.metrics.components import COMPONENTS, sources_of
from peercore.metrics.health import DEGRADED, HEALTHY, worst
from peercore.metrics.peer_limit import PeerLimit

Report = dict[str, Any]
"""What `Monitor.health` says of a component, with its `name`, its `title`, `up`, and what a fork has `inherited`."""
Figures = dict[str, Any]


class Totals:
    """Sums components of one kind and name. What an ended worker or component had counted stays in the sums."""

    def __init__(self) -> None:
        self._reports: dict[int, dict[int, Report]] = {}
        self._ended: dict[tuple[str, str], Report] = {}
        self._unregistered: dict[tuple[str, str], Figures] = {}  # by pool, what workers had counted for former peers
        self._peer_limits: dict[tuple[str, str], PeerLimit] = {}

    def update(self, worker: int, reports: Mapping[int, Report]) -> None:
        """Replace the reports of the process `worker`, keyed by component number. Missing components have ended."""
        before = self._reports.pop(worker, {})
        now = {}
        for number, report in reports.items():
            kind = report["component"]
            figures = report["figures"]
            if figures:
                inherited = {key: each for key, each in report["inherited"].items() if key in figures}
                figures = _combined(kind, figures, _counters(kind, inherited), _subtract)
            elif number in before:
                figures = _counters(kind, before[number]["figures"])
            now[number] = report | {"figures": figures}
            if COMPONENTS[kind].by_peer and number in before:
                self._keep_unregistered(before[number], figures)
        for number in before.keys() - now.keys():
            ended = before[number]
            counted = {"figures": _counters(ended["component"], ended["figures"]), "up": False, "reasons": []}
            _add_report(self._ended, ended | counted | {"status": HEALTHY})
        if now:
            self._reports[worker] = now
        self._forget_unreported_peers()

    def _keep_unregistered(self, before: Report, figures: Figures) -> None:
        """Keep the counts that a pool has lost since `before`. It may have registered the peer again meanwhile."""
        kind, _ = key = before["component"], before["name"]
        lost = {}
        for peer, counters in _counters(kind, before["figures"]).items():
            now = figures.get(peer, {})
            if fallen := {name: count for name, count in counters.items() if _has_fallen(count, now.get(name))}:
                lost[peer] = fallen
        if lost:
            self._unregistered[key] = _combined(kind, self._unregistered.get(key, {}), lost, _add)

    def _forget_unreported_peers(self) -> None:
        """Forget the counts of peers that no worker has any more. Their series end, as in a single process."""
        reports = [*self._ended.values(), *(each for worker in self._reports.values() for each in worker.values())]
        for key, kept in self._unregistered.items():
            pools = [each["figures"] for each in reports if (each["component"], each["name"]) == key]
            for peer in set(kept).difference(*pools):
                del kept[peer]

    def components(self) -> list[Report]:
        """Return one report for each kind and name: the worst status, every reason, the figures of all."""
        sums = dict(self._ended)
        for worker, reports in self._reports.items():
            for report in reports.values():
                _add_report(sums, report | {"reasons": [f"{each} (process {worker})" for each in report["reasons"]]})
        for key, kept in self._unregistered.items():
            sums[key] = sums[key] | {"figures": _combined(key[0], sums[key]["figures"], kept, _add)}
        return [self._with_peer_limit(report) for report in sums.values()]

    def _with_peer_limit(self, report: Report) -> Report:
        """Bound a pool's sums. The workers report all peers, because each would give other ones their own figures."""
        key = report["component"], report["name"]
        if not (component := COMPONENTS[key[0]]).by_peer:
            return report
        limit = self._peer_limits.setdefault(key, PeerLimit(component))
        return report | {"figures": limit.apply(report["figures"])}

    def health(self, silent: Collection[int]) -> dict[str, Any]:
        """Return what `Monitor.health` does. `silent` has the unresponsive workers, whose last reports are used."""
        keys = ("component", "status", "reasons", "figures")
        found = {f"{each['component']} {each['title']}": {key: each[key] for key in keys} for each in self.components()}
        reasons = [f"{name}: {reason}" for name, each in found.items() for reason in each["reasons"]]
        return {
            "status": worst([DEGRADED if silent else HEALTHY, *(each["status"] for each in found.values())]),
            "reasons": reasons + [f"process {worker} does not respond" for worker in silent],
            "components": found,
        }


def _add_report(sums: dict[tuple[str, str], Report], report: Report) -> None:
    key = report["component"], report["name"]
    if (other := sums.get(key)) is not None:
        report = report | {
            "up": report["up"] or other["up"],
            "status": worst([report["status"], other["status"]]),
            "reasons": other["reasons"] + report["reasons"],
            "figures": _combined(key[0], other["figures"], report["figures"], _add),
        }
    sums[key] = report


def _counters(kind: str, figures: Figures) -> Figures:
    """Return those of the figures that only grow."""
    names = sources_of(each for each in COMPONENTS[kind].metrics if each.kind != "gauge")

    def kept(figures: Figures) -> Figures:
        return {name: figure for name, figure in figures.items() if name in names}

    return {peer: kept(each) for peer, each in figures.items()} if COMPONENTS[kind].by_peer else kept(figures)


def _has_fallen(before: Any, now: Any) -> bool:
    """Return whether a counter, or one in a mapping of counters, is lower than before. None counts as 0."""
    if isinstance(before, dict):
        return any(_has_fallen(count, (now or {}).get(name)) for name, count in before.items())
    return bool((now or 0) < before)


def _combined(kind: str, left: Figures, right: Figures, operation: Callable[[Any, Any], Any]) -> Figures:
    """Apply `operation` to the figures that add up over workers. Of the others, such as limits, the larger stays."""
    summed = sources_of(each for each in COMPONENTS[kind].metrics if each.summed)
    if str(left.get("store")).startswith("shm:"):  # every worker sees the same table
        summed -= {"buckets", "memory_bytes"}

    def combine(left: Figures, right: Figures) -> Figures:
        both = left.keys() & right.keys()
        return right | left | {key: _merged(left[key], right[key], operation if key in summed else max) for key in both}

    if COMPONENTS[kind].by_peer:
        return right | left | {peer: combine(left[peer], right[peer]) for peer in left.keys() & right.keys()}
    return combine(left, right)


def _merged(left: Any, right: Any, operation: Callable[[Any, Any], Any]) -> Any:
    """Combine numbers with `operation`, dicts recursively, and other values with ``or``."""
    if isinstance(left, dict) and isinstance(right, dict):
        return right | left | {key: _merged(left[key], right[key], operation) for key in left.keys() & right.keys()}
    if isinstance(left, bool) or not (isinstance(left, int | float) and isinstance(right, int | float)):
        return left or right
    return operation(left, right)


def _add(left: float, right: float) -> float:
    return left + right


def _subtract(left: float, right: float) -> float:
    return max(left - right, 0)
