"""Selects the store for a limiter's buckets, and the limiter's name within it.

Workers share buckets only if their limiters have the same store and name. Most programs pass no name, so the default is
derived from what all workers have in common: the class, the limits and the order of creation. `TokenBucketRateLimiter`
calls these functions from its constructor.
"""

from __future__ import annotations

import fcntl
import functools
import hashlib
import itertools
import os
import re
import struct
from collections.abc import Iterator
from typing import Any

from peercore import _core
from peercore.base import shared_memory
from peercore.base.logs import get_logger
from peercore.base.url import REDIS_SCHEMES, scheme_of
from peercore.base.variables import unquoted

logger = get_logger("services.rate_limiter")

VARIABLE = "PEERCORE_LIMITER_STORE"

_created: dict[str, Iterator[int]] = {}


class Kind(str):
    """A `name` that replaces only the class in the default name. Wrappers such as `rate_limit` pass one."""


def store_url(store: str | None) -> str | None:
    """Return the URL of a limiter's store, or None for this process's memory. Raises TypeError and ValueError."""
    default = unquoted(os.environ.get(VARIABLE, "")) or "memory://"
    if store is None:
        source = VARIABLE
        url = default
    else:
        source = "store"
        url = store
    if not isinstance(url, str):
        raise TypeError(f"store must be a URL string, not {type(url).__name__}")
    url = url.strip()  # such as the line end of a file of secrets
    scheme = scheme_of(url)
    if scheme not in ("shm", "unix", *REDIS_SCHEMES) and url != "memory://":
        found = f"the scheme {scheme!r}" if scheme else "no scheme"  # the rest may hold a password
        redis = "redis://, rediss://, valkey://, redis+sentinel:// or unix://"
        raise ValueError(f"{source} must be shm://NAME, a Redis URL ({redis}) or just memory://, got {found}")
    return None if scheme == "memory" else scheme + url[len(scheme) :]


def check_name(name: str | None) -> None:
    """Raise TypeError or ValueError unless `name` is None or a text that is not empty."""
    if name is not None and not isinstance(name, str):
        raise TypeError(f"name must be a string, got {name!r}")
    if name == "":
        raise ValueError("name must not be empty; None gives the default name")


def default_name(kind: str, config: Any, enforce_window: bool) -> str:
    """Return the name of the next limiter of this kind and configuration: the same in every worker of a program."""
    fields = ("requests_per_minute", "burst_size", "window_seconds", "refill_rate")
    numbers = struct.pack("<4d?", *(float(getattr(config, field, 0)) for field in fields), enforce_window)
    stem = f"{kind}-{hashlib.sha256(numbers).hexdigest()[:12]}"
    return f"{stem}-{next(_created.setdefault(stem, itertools.count(1)))}"


def use_shared_memory(limiter: _core.RateLimiter, url: str, name: str, capacity: int) -> None:
    """Move a limiter to its file of the store ``shm://NAME``, which is made if need be."""
    store = url.removeprefix("shm://")
    if not re.fullmatch(r"[\w.-]{1,200}", store, re.ASCII):
        shown = "" if "@" in store or "=" in store else f", got {store!r}"
        raise ValueError(f"the NAME in shm://NAME must be 1 to 200 letters, digits, '_', '.' and '-'{shown}")
    digest = hashlib.sha256(name.encode("utf-8", "surrogatepass")).hexdigest()[:32]
    path = shared_memory.path_of(f"{store}.{digest}")
    with shared_memory.private_file(path, advice="remove it, or use another NAME") as fd:
        fcntl.flock(fd, fcntl.LOCK_EX)
        try:
            limiter._use_shared_file(fd, os.fsencode(path), capacity, struct.unpack("2Q", os.urandom(16)))
        except ValueError as error:
            raise ValueError(f"cannot use {path}: {error}. Remove the file, or use another NAME") from None
        except MemoryError:
            raise OSError(
                f"cannot use {path}: {shared_memory.FOLDER} is full. Enlarge it, or lower max_buckets"
            ) from None
        finally:
            fcntl.flock(fd, fcntl.LOCK_UN)  # closing would not do: the mapping keeps the file open
    if limiter.max_buckets is not None and limiter.max_buckets < capacity:
        _warn_of_small_file(path, limiter.max_buckets, capacity)


@functools.cache  # once in a process, also if a limiter is created for each request
def _warn_of_small_file(path: str, actual: int, wanted: int) -> None:
    logger.warning(
        "max_buckets=%d is ignored: %s was created for %d buckets, and evicts clients beyond that. "
        "To enlarge it, stop all workers and delete the file, which resets its buckets",
        *(wanted, path, actual),
    )
