"""Counts a router's calls by capability, for its metrics and its health check."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from peercore import _core
from peercore.base import clock

OTHER = "(other)"
"""The label of the capabilities that no agent has ever had, since a client may make up any number of them."""
MAX_LABELS = 100
"""Further capabilities share that label too."""
RECENT_S = 60.0
_FAILURES_IN_A_ROW = 5
"""After so many, a capability is failing even if an earlier call has had a reply recently."""


class CallCounts(_core.CallCounts):
    """The calls of one capability. A call is `active` until it ends, and a stream's call until the stream does.

    The base class has what a success changes: `active`, `replied`, `failures_in_a_row` and `responded_at`.
    """

    __slots__ = ("cancelled", "failed", "failed_at", "no_agent", "waited", "waited_s", "waiting")

    def __init__(self) -> None:
        self.waiting = 0  # those of the active calls that wait for an agent
        self.failed = 0
        self.no_agent = 0
        self.cancelled = 0
        self.waited = 0  # the calls that have had to wait
        self.waited_s = 0.0
        self.failed_at = -math.inf

    @property
    def has_calls(self) -> bool:
        """Whether it has ever counted a call."""
        return any((self.active, self.replied, self.failed, self.no_agent, self.cancelled))

    def end_failed(self, *, found_agent: bool = True, is_callers_fault: bool = False) -> None:
        """End a call with an error."""
        self.active -= 1
        if found_agent:
            self.failed += 1
        else:
            self.no_agent += 1
        if not is_callers_fault:
            self.failures_in_a_row += 1
            self.failed_at = clock.monotonic()

    def end_cancelled(self) -> None:
        """End a call that its caller has given up."""
        self.active -= 1
        self.cancelled += 1

    @property
    def is_failing(self) -> bool:
        """Whether there are recent calls, and all have failed or found no agent."""
        since = clock.monotonic() - RECENT_S
        if not self.failures_in_a_row or self.failed_at < since:
            return False
        is_idle = self.active == self.waiting  # a running call may yet succeed
        return self.failures_in_a_row >= _FAILURES_IN_A_ROW or (is_idle and self.responded_at < since)


class CallTable(dict[str, CallCounts]):
    """The counts by capability. Looking one up never fails, but do so only after the balancer has its listing."""

    def __init__(self, balancer: _core.Balancer) -> None:
        self._balancer = balancer
        self._other = CallCounts()

    def __missing__(self, capability: str) -> CallCounts:
        if len(self) >= MAX_LABELS or not self._balancer.size(capability) or capability == OTHER:
            return self._other
        self._other.failures_in_a_row = 0  # those were probably its calls, before it had an agent
        return self.setdefault(capability, CallCounts())

    def figures(self, ejected: Mapping[str, int]) -> dict[str, Any]:
        """Return the metrics by label, with the number of `ejected` agents. Any thread may call this."""
        by_label = self.copy() | ({OTHER: self._other} if self._other.has_calls else {})
        ejected_by_label = dict.fromkeys(by_label, 0)
        for capability, agents in ejected.items():
            label = capability if capability in by_label else OTHER
            ejected_by_label[label] = ejected_by_label.get(label, 0) + agents
        outcomes = ("replied", "failed", "no_agent", "cancelled")
        return {
            "calls": {label: {name: getattr(each, name) for name in outcomes} for label, each in by_label.items()},
            "running_calls": {label: each.active - each.waiting for label, each in by_label.items()},
            "waiting_calls": {label: each.waiting for label, each in by_label.items()},
            "waited_calls": {label: each.waited for label, each in by_label.items()},
            "waited_s": {label: each.waited_s for label, each in by_label.items()},
            "ejected_agents": ejected_by_label,
            "failing": {label: each.failures_in_a_row for label, each in by_label.items() if each.is_failing},
        }
