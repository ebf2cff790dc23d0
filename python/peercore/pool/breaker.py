"""The circuit breaker of both pools, with v1.2's interface.

The C++ fast path consults the breaker for every request, so the state machine is in the C++ base class. That class
provides the ``*_now`` methods, `_state_index` and `_clock`, and `_core.BreakerState` gives access to its fields.
Applications assign, patch and pickle the attributes of v1.2's breaker, and this module keeps all of that working.
"""

from __future__ import annotations

import asyncio
import copyreg
import operator
from collections.abc import Callable, Mapping
from typing import Any

from peercore import _core
from peercore.base.native import native
from peercore.compat import V1_2, check_compat
from peercore.pool.config import CircuitState, PeerConnectionPool, WebSocketConnectionConfig
from peercore.pool.failure_log import log_breaker_change

_STATES = (CircuitState.CLOSED, CircuitState.OPEN, CircuitState.HALF_OPEN)  # indexed by the native `_state_index`
_STATE_NAMES = tuple(state.value for state in _STATES)
_MAX_IN_FLIGHT = 65536


class _Attribute:
    """A descriptor for a field of the native breaker.

    C++ converts numbers, so an assigned ``30`` could read back as ``30.0``. The descriptor therefore remembers the
    assigned object, and returns it for as long as the native value is unchanged.

    The attribute can be deleted, because that is how `unittest.mock.patch` undoes itself.
    """

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, breaker: CircuitBreaker | None, owner: type | None = None) -> Any:
        if breaker is None:
            return self
        given = _given(breaker).get(self._name, ())
        if given is None:
            raise AttributeError(f"{self._name} was deleted from this circuit breaker")
        if self._name == "state":
            return _STATES[breaker._state_index]
        stored = getattr(_core.BreakerState(breaker), self._name)
        return given[0] if given and given[1] == stored else stored

    def __set__(self, breaker: CircuitBreaker, value: Any) -> None:
        state = _core.BreakerState(breaker)
        if self._name == "_in_flight" and not 0 <= operator.index(value) <= _MAX_IN_FLIGHT:
            raise ValueError(f"_in_flight must be from 0 to {_MAX_IN_FLIGHT}, got {value!r}")
        setattr(state, self._name, _state_index(value) if self._name == "state" else value)
        _given(breaker)[self._name] = value, getattr(state, self._name)

    def __delete__(self, breaker: CircuitBreaker) -> None:
        _given(breaker)[self._name] = None


def _given(breaker: CircuitBreaker) -> dict[str, tuple[Any, Any] | None]:
    """Return name -> (value as given, value as stored), or None for a deleted attribute."""
    if not hasattr(breaker, "_given"):  # a subclass has not called `__init__`
        breaker._given = {}
    return breaker._given


def _state_index(state: Any) -> int:
    """Return a state's native index. States are matched by value, so v1.2's own enum is accepted too."""
    try:
        return _STATES.index(CircuitState(state.value))
    except AttributeError, ValueError:
        raise TypeError(f"state must be a CircuitState, got {state!r}") from None


class CircuitBreaker(_core.CircuitBreaker):
    """Stops calls to a peer that keeps failing.

    The breaker starts *closed*, and admits every call. After too many failures it is *open*, and admits no call. After
    `recovery_timeout` it is *half open*, and admits a few trial calls, which are called probes. Each probe holds a slot
    until you record its success or failure. A `record_completion` after that does not free a second slot.

    The breaker is thread-safe, and needs no running event loop. `can_execute_now` and the other methods that end in
    ``_now`` do the same as the async methods, without ``await``.

    Parameters
    ----------
    failure_threshold
        How many failures in a row open the breaker.
    recovery_timeout
        The seconds for which the breaker stays open. A probe may hold its slot for the same time.
    half_open_max_calls
        How many probes the breaker admits while it is half open. The same number of successes closes it. A value below
        1 acts as 1.
    clock
        A function that returns seconds. It replaces both the monotonic clock and the wall clock.
    compat
        ``"v1.2"`` selects v1.2's behaviour. The breaker then admits one more probe than configured, and only
        `record_completion` frees a slot.

    Attributes
    ----------
    state, failure_count, success_count
        The `CircuitState` and the two counters. You can assign to them, and also to the first three parameters.
    last_failure_time
        The time of the last failure in seconds since the epoch, or None. You can assign to it.

    Raises
    ------
    TypeError, ValueError
        A setting is not a number, or `compat` is unknown.
    """

    __slots__ = ("__weakref__", "_given", "_loop_lock", "_peer_id")
    _peer_id: str  # set by `breaker_for`, for the log

    # A pickle is restored in this order. `last_failure_time` must follow `state`, because it sets when that state
    # began.
    failure_threshold = _Attribute()
    recovery_timeout = _Attribute()
    half_open_max_calls = _Attribute()
    state = _Attribute()
    failure_count = _Attribute()
    success_count = _Attribute()
    last_failure_time = _Attribute()
    _in_flight = _Attribute()

    def __init__(
        self,
        failure_threshold: int = 5,
        recovery_timeout: float = 30.0,
        half_open_max_calls: int = 3,
        *,
        clock: Callable[[], float] | None = None,
        compat: str | None = None,
    ) -> None:
        if clock is not None and not callable(clock):
            raise TypeError(f"clock must be callable, got {clock!r}")
        v1_2 = check_compat(compat)
        stored = _core.reset_breaker(self, failure_threshold, recovery_timeout, half_open_max_calls, v1_2, clock)
        self._given: dict[str, tuple[Any, Any] | None] = {
            "failure_threshold": (failure_threshold, stored[0]),
            "recovery_timeout": (recovery_timeout, stored[1]),
            "half_open_max_calls": (half_open_max_calls, stored[2]),
        }
        self._loop_lock: asyncio.Lock | None = None

    @native("circuit_breaker.can_execute")
    async def can_execute(self) -> bool:
        """Return whether a call may be made now.

        While the breaker is half open, each True result takes one of the `half_open_max_calls` slots.
        """
        return self.can_execute_now()

    @native("circuit_breaker.record_success")
    async def record_success(self) -> None:
        """Record that a call succeeded. A half-open breaker closes after `half_open_max_calls` successes."""
        self.record_success_now()

    @native("circuit_breaker.record_failure")
    async def record_failure(self) -> None:
        """Record that a call has just failed.

        A closed breaker opens after `failure_threshold` failures in a row. A half-open breaker opens at the first
        failure.
        """
        self.record_failure_now()

    @native("circuit_breaker.record_completion")
    async def record_completion(self) -> None:
        """Record that a call has ended, which frees its slot.

        You need this method only for a call whose success or failure you have not recorded, such as a cancelled call.
        With ``compat="v1.2"``, every probe needs it.
        """
        self.record_completion_now()

    def _log_change(self, before: int, after: int) -> None:
        """Called by the native methods, with the indexes of the two states."""
        log_breaker_change(getattr(self, "_peer_id", None), _STATES[before], _STATES[after])

    @property
    def trips(self) -> int:
        """How many times the breaker has opened."""
        return _core.BreakerState(self).trips

    @property
    def _v1_2(self) -> bool:
        return _core.BreakerState(self).v1_2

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


def breaker_for(
    config: PeerConnectionPool | WebSocketConnectionConfig, compat: str | None, clock: Callable[[], float] | None = None
) -> CircuitBreaker:
    """Return a new breaker that has a peer's settings, and names the peer in the log."""
    breaker = CircuitBreaker(
        config.failure_threshold, config.recovery_timeout, config.half_open_max_calls, clock=clock, compat=compat
    )
    breaker._peer_id = config.peer_id
    return breaker


def given_values(breaker: Any) -> Mapping[str, Any]:
    """Return what was assigned to a breaker. That is much quicker than its attributes, which ask the native one."""
    return getattr(breaker, "_given", {})


def apply_settings(breaker: Any, config: PeerConnectionPool) -> None:
    """Give a breaker a peer's settings. It keeps its state."""
    given = given_values(breaker)
    for name in ("failure_threshold", "recovery_timeout", "half_open_max_calls"):
        value = getattr(config, name)
        present = given.get(name)
        if not present or present[0] != value:
            setattr(breaker, name, value)


def states_of(breakers: Mapping[str, Any]) -> dict[str, str]:
    """Return the state of each breaker as text. Callers may have put in breakers of their own."""
    return {
        peer_id: _STATE_NAMES[breaker._state_index] if type(breaker) is CircuitBreaker else breaker.state.value
        for peer_id, breaker in dict(breakers).items()  # another thread may register a peer
    }


_ATTRIBUTES = tuple(name for name, value in vars(CircuitBreaker).items() if isinstance(value, _Attribute))
# Register the class with the C++ core, which implements its `@native` methods.
CircuitBreaker._bind()
