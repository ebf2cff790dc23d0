"""Presents a limiter's native state as dicts.

Programs written for v1.2 read and modify the private dicts ``_buckets`` and ``_stats``. That state is in C++ here, so
the attributes return views that forward each operation to it.
"""

from __future__ import annotations

import copyreg
from collections.abc import Callable, Iterator, MutableMapping
from typing import Any

from peercore import _core
from peercore.ratelimit.config import RateLimitConfig, RateLimitState

_FIELDS = ("tokens", "last_update", "request_count", "window_start")


class _LiveState(RateLimitState):
    """A proxy for a native bucket, because v1.2's callers change a bucket by assigning to its fields.

    Once the bucket is reset or evicted, the proxy keeps its last values, as v1.2's detached object did.
    """

    def __init__(self, buckets: BucketsView, key: Any, values: tuple[float, float, int, float]) -> None:
        vars(self).update(_buckets=buckets, _key=key, _last_values=values)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        # A dataclass equals only objects of the same `__class__`, and `dataclasses.replace` calls it to make a copy.
        return RateLimitState

    def __getattribute__(self, name: str) -> Any:
        if name not in _FIELDS:
            return object.__getattribute__(self, name)
        values = self._buckets.fields_of(self._key) or self._last_values
        object.__setattr__(self, "_last_values", values)
        return values[_FIELDS.index(name)]

    def __setattr__(self, name: str, value: Any) -> None:
        if name not in _FIELDS:
            raise AttributeError(f"RateLimitState has no field {name!r}")
        values = {field: getattr(self, field) for field in _FIELDS} | {name: value}
        if self._key in self._buckets:
            self._buckets[self._key] = RateLimitState(**values)
        object.__setattr__(self, "_last_values", tuple(values[field] for field in _FIELDS))

    def __repr__(self) -> str:
        return f"RateLimitState({', '.join(f'{field}={getattr(self, field)!r}' for field in _FIELDS)})"

    def __reduce_ex__(self, protocol: Any) -> Any:
        return RateLimitState, tuple(getattr(self, field) for field in _FIELDS)


class BucketsView(MutableMapping[Any, RateLimitState]):
    """Maps each key to its bucket's state, in order of creation. The next check recreates a deleted bucket full."""

    __slots__ = ("_config_of", "_limiter")

    def __init__(self, limiter: _core.RateLimiter, config_of: Callable[[Any], RateLimitConfig]) -> None:
        self._limiter = limiter
        self._config_of = config_of

    def fields_of(self, key: Any) -> tuple[float, float, int, float] | None:
        """Return the values of a bucket's fields, or None if the key has no bucket."""
        return self._limiter._bucket_get(key)

    def __len__(self) -> int:
        return self._limiter._bucket_count()

    def __contains__(self, key: object) -> bool:
        return self._limiter._bucket_contains(key)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._limiter._bucket_keys())

    def __getitem__(self, key: Any) -> RateLimitState:
        values = self.fields_of(key)  # in one call: other threads may drop the bucket in between
        if values is None:
            raise KeyError(key)
        return _LiveState(self, key, values)

    def __setitem__(self, key: Any, state: RateLimitState) -> None:
        self._limiter._bucket_put(
            key, self._config_of(key), state.tokens, state.last_update, state.request_count, state.window_start
        )

    def __delitem__(self, key: Any) -> None:
        if not self._limiter._bucket_delete(key):
            raise KeyError(key)

    def clear(self) -> None:
        self._limiter._bucket_clear()

    def copy(self) -> dict[Any, RateLimitState]:
        """Return the buckets as they are now."""
        found = ((key, self.fields_of(key)) for key in self)
        return {key: RateLimitState(*values) for key, values in found if values is not None}

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (self.copy(),)

    def __repr__(self) -> str:
        return repr({key: self[key] for key in self})


class StatsView(MutableMapping[str, int]):
    """The counters `allowed`, `denied` and `cleaned`; they can be set, not removed."""

    __slots__ = ("_limiter",)
    _NAMES = ("allowed", "denied", "cleaned")

    def __init__(self, limiter: _core.RateLimiter) -> None:
        self._limiter = limiter

    def __len__(self) -> int:
        return len(self._NAMES)

    def __iter__(self) -> Iterator[str]:
        return iter(self._NAMES)

    def __getitem__(self, name: str) -> int:
        if name not in self._NAMES:
            raise KeyError(name)
        value: int = getattr(self._limiter, "_" + name)
        return value

    def __setitem__(self, name: str, value: int) -> None:
        if name not in self._NAMES:
            raise KeyError(f"{name!r} is not one of the counters {', '.join(self._NAMES)}")
        setattr(self._limiter, "_" + name, value)

    def __delitem__(self, name: str) -> None:
        raise TypeError("a counter cannot be removed")

    def copy(self) -> dict[str, int]:
        """Return the counters as they are now."""
        return dict(self)

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (self.copy(),)

    def __repr__(self) -> str:
        return repr(dict(self))


def attributes_of(instance: object) -> dict[str, Any]:
    """Return what `vars` would if the object and its subclasses had no slots."""
    slots: list[str] = copyreg._slotnames(type(instance))  # type: ignore[attr-defined]
    return {name: getattr(instance, name) for name in slots if hasattr(instance, name)} | vars(instance)
