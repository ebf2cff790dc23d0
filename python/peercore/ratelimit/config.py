"""`RateLimitConfig` and `RateLimitState`, the limiter's two dataclasses from v1.2.

Applications may assign to a configuration at any time, and the C++ core reads it at every check. Its numbers are
therefore stored in a native base class, behind descriptors that make them look like dataclass fields.
"""

from __future__ import annotations

import contextlib
import copyreg
import time
from dataclasses import InitVar, dataclass, field
from typing import Any

from peercore import _core
from peercore.ratelimit.settings import flag

_NUMBERS = ("requests_per_minute", "burst_size", "window_seconds")
_FIELDS = (*_NUMBERS, "refill_rate", "_validated")
"""What `RateLimitConfigBase._store` takes. A refill rate of None follows `requests_per_minute`."""
_WINDOW_S = 60
_DEFAULTS = (60, 10, _WINDOW_S, None, False)
_RATE = _FIELDS.index("refill_rate")


class _NativeField:
    """A field that is stored in the native base: its default on the class, its value on an instance."""

    def __init__(self, name: str) -> None:
        self._index = _FIELDS.index(name)

    def __get__(self, instance: Any, owner: type | None = None) -> Any:
        return (_DEFAULTS if instance is None else instance._fields or _DEFAULTS)[self._index]

    def __set__(self, instance: Any, value: Any) -> None:
        name = _FIELDS[self._index]
        if isinstance(value, (str, bool)) and name in _NUMBERS:
            raise TypeError(f"{name} must be a number, not {type(value).__name__}: {value!r}")
        fields = list(instance._fields or _DEFAULTS)
        if name == "requests_per_minute":
            fields[_RATE] = None
        fields[self._index] = value
        instance._store(*fields)


@dataclass
class RateLimitConfig(_core.RateLimitConfigBase):
    """The limits of one token bucket. You may change the attributes, and a change applies from the next check.

    Parameters
    ----------
    requests_per_minute
        The sustained rate, at which the bucket refills. It must be above 0.
    burst_size
        How many tokens the bucket holds. It must be at least 1.
    window_seconds
        The length of the window that a check reports. It must be above 0. The window limits requests only in a limiter
        with ``enforce_window=True``.
    key_prefix
        This value is only stored. It is not part of any key.
    validate
        With False, any number is accepted. A limit that cannot work then denies every request.

    Raises
    ------
    TypeError, ValueError
        A value is not a number, or is out of range. Assigning such a value to an attribute raises too.
    """

    requests_per_minute: int = _NativeField("requests_per_minute")  # type: ignore[assignment]
    burst_size: int = _NativeField("burst_size")  # type: ignore[assignment]
    window_seconds: int = _NativeField("window_seconds")  # type: ignore[assignment]
    key_prefix: str = "rl"
    validate: InitVar[bool] = field(default=True, kw_only=True)

    _validated = _NativeField("_validated")
    _own_rate = _NativeField("refill_rate")

    @property
    def refill_rate(self) -> float:
        """The tokens that the bucket gains each second, which by default is ``requests_per_minute / 60``.

        You can assign another rate. It holds until you assign ``requests_per_minute`` again.
        """
        rate: float = (self._fields or _DEFAULTS)[0] / 60.0 if self._own_rate is None else self._own_rate
        return rate

    @refill_rate.setter
    def refill_rate(self, rate: float) -> None:
        if not hasattr(rate, "__float__"):
            raise TypeError(f"refill_rate must be a number, not {type(rate).__name__}: {rate!r}")
        if not rate >= 0 and self._validated:
            raise ValueError(f"refill_rate must be at least 0, got {rate!r}")
        self._own_rate = float(rate) if rate >= 0 else 0.0

    @refill_rate.deleter
    def refill_rate(self) -> None:
        self._own_rate = None

    def __post_init__(self, validate: bool) -> None:
        self._validated = flag("validate", validate)

    def __reduce_ex__(self, protocol: Any) -> Any:
        # The default for protocols 0 and 1 refuses every class with a native base.
        if protocol >= 2:
            return super().__reduce_ex__(protocol)
        return copyreg.__newobj__, (type(self),), self.__getstate__()  # type: ignore[attr-defined]

    def __getstate__(self) -> dict[str, Any]:
        """The instance dictionary that a v1.2 object has, so that pickles look alike."""
        state = {name: getattr(self, name) for name in _NUMBERS} | self.__dict__ | {"refill_rate": self.refill_rate}
        return state if self._validated else state | {"_validated": False}

    def __setstate__(self, state: dict[str, Any]) -> None:
        # v1.2 could have stored any number, and a rate gone stale after a change: a pickle's numbers are
        # taken as they are, and checked from then on only if they are valid now.
        self.__dict__.update({name: value for name, value in state.items() if name not in _FIELDS})
        for name in _NUMBERS:
            if name in state:
                setattr(self, name, state[name])
        if state.get("refill_rate", self.refill_rate) != self.refill_rate:
            self.refill_rate = state["refill_rate"]
        if state.get("_validated", True):
            with contextlib.suppress(ValueError):
                self._validated = True


def new_config(requests_per_minute: int, burst_size: int, key_prefix: str, validate: bool) -> RateLimitConfig:
    """Return a configuration with the default window. Plain integers are stored at once, and not field by field."""
    if type(requests_per_minute) is not int or type(burst_size) is not int:
        return RateLimitConfig(requests_per_minute, burst_size, key_prefix=key_prefix, validate=validate)
    config = RateLimitConfig.__new__(RateLimitConfig)
    config._store(requests_per_minute, burst_size, _WINDOW_S, None, validate)
    config.key_prefix = key_prefix
    return config


@dataclass
class RateLimitState:
    """The state of one token bucket.

    Attributes
    ----------
    tokens
        The tokens that were left at ``last_update``.
    last_update
        When the bucket was last updated, in seconds since the epoch.
    request_count
        The number of requests that were admitted in the current window.
    window_start
        When the current window began, in seconds since the epoch.
    """

    tokens: float = 0.0
    last_update: float = field(default_factory=time.time)
    request_count: int = 0
    window_start: float = field(default_factory=time.time)
