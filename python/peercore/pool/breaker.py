"""CircuitBreaker: v1.2's breaker on the native decider (contract connection_pool, section 3)."""

from __future__ import annotations

import asyncio
import copyreg
from collections.abc import Callable
from typing import Any

from peercore import _core
from peercore.base.native import native
from peercore.compat import V1_2, check_compat
from peercore.pool.config import CircuitState

_ATTRIBUTES = (
    "failure_threshold",
    "recovery_timeout",
    "half_open_max_calls",
    "state",
    "failure_count",
    "success_count",
    "last_failure_time",
    "_in_flight",
)
"""What a v1.2 object has in its `__dict__` beside `_lock`. The last failure comes after the state that it dates."""


class CircuitBreaker(_core.CircuitBreaker):
    """Keeps calls from a peer that fails. Thread-safe; needs no running event loop.

    failure_threshold: failures in a row (int) that open it. recovery_timeout: seconds that it stays open, counted from
    the moment it opened, and that a probe may hold its slot. half_open_max_calls: probes (int) that it then admits, and
    successes that close it; below 1 counts as 1.
    clock: callable returning seconds as float, used for everything in place of the machine's clocks.
    compat: "v1.2" selects v1.2's half-open admission: one probe more than configured, and only `record_completion`
    frees a slot.

    Attributes, all of which can be set: the three parameters, `state` (CircuitState), `failure_count`, `success_count`,
    `last_failure_time` (epoch seconds or None). `trips`: how often it has opened (int), read only. A success or failure
    frees the slot of its probe; the `record_completion` that v1.2's callers let follow frees no second one (F13, F14).
    Time is the monotonic clock's (F35). `can_execute_now` and so on are the same without the await. Raises TypeError
    for settings that are no numbers, ValueError for another `compat`.
    """

    __slots__ = ("_loop_lock",)

    def __init__(
        self,
        failure_threshold: int = 5,
        recovery_timeout: float = 30.0,
        half_open_max_calls: int = 3,
        *,
        clock: Callable[[], float] | None = None,
        compat: str | None = None,
    ) -> None:
        super().__init__(
            failure_threshold, recovery_timeout, half_open_max_calls, v1_2=check_compat(compat), clock=clock
        )
        self._loop_lock: asyncio.Lock | None = None

    @native("circuit_breaker.can_execute")
    async def can_execute(self) -> bool:
        """Whether a call may be made now. While half open a True takes one of `half_open_max_calls` slots."""
        return self.can_execute_now()

    @native("circuit_breaker.record_success")
    async def record_success(self) -> None:
        """Record that a call succeeded. Half open, the last of `half_open_max_calls` successes closes the breaker."""
        self.record_success_now()

    @native("circuit_breaker.record_failure")
    async def record_failure(self) -> None:
        """Record that a call failed now. Opens the breaker at `failure_threshold`, or at once when half open."""
        self.record_failure_now()

    @native("circuit_breaker.record_completion")
    async def record_completion(self) -> None:
        """Record that a call has ended, however. Needed only where neither success nor failure was recorded."""
        self.record_completion_now()

    @property
    def _lock(self) -> asyncio.Lock:
        """v1.2's lock. Kept for callers that take it; the native methods need none."""
        lock: asyncio.Lock | None = getattr(self, "_loop_lock", None)
        if lock is None:
            lock = self._loop_lock = asyncio.Lock()
        return lock

    @_lock.setter
    def _lock(self, lock: asyncio.Lock) -> None:
        self._loop_lock = lock

    def __reduce_ex__(self, protocol: Any) -> Any:
        # Python's own way for protocols 0 and 1 refuses every class with a native base.
        if protocol >= 2:
            return super().__reduce_ex__(protocol)
        return copyreg.__newobj__, (type(self),), self.__getstate__()  # type: ignore[attr-defined]

    def __getstate__(self) -> dict[str, Any]:
        """The instance dictionary that a v1.2 object has, so that pickles look alike."""
        state = {name: getattr(self, name) for name in _ATTRIBUTES} | {"_lock": self._lock} | self.__dict__
        if self._v1_2:
            state["_compat"] = V1_2
        if self._clock is not None:
            state["_clock"] = self._clock
        return state

    def __setstate__(self, state: dict[str, Any]) -> None:
        own = {*_ATTRIBUTES, "_lock", "_compat", "_clock"}
        CircuitBreaker.__init__(self, clock=state.get("_clock"), compat=state.get("_compat"))
        for name in (*_ATTRIBUTES, "_lock"):
            if name in state:
                setattr(self, name, state[name])
        self.__dict__.update({name: value for name, value in state.items() if name not in own})

    def __repr__(self) -> str:
        return (
            f"<{type(self).__name__} {self.state.value} failures={self.failure_count}/{self.failure_threshold}"
            f" successes={self.success_count}/{self.half_open_max_calls} in_flight={self._in_flight}"
            f" recovery_timeout={self.recovery_timeout}>"
        )


CircuitBreaker._bind(CircuitState.CLOSED, CircuitState.OPEN, CircuitState.HALF_OPEN)
