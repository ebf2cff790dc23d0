"""Checks that a class of ``crypto`` remembers nonces as v1.2's does, before ``replay_protection`` changes it.

Users may have edited their copy, and replacing an edited clean-up method could weaken their replay protection.
`replay.py` therefore calls `check_class`, which inspects the names that the method's code uses, and then runs copies of
the methods against a table of expected results.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Iterator
from types import CodeType, FunctionType, SimpleNamespace
from typing import Any

CLEANUP = "_cleanup_old_nonces"
TIMES = "_nonce_timestamps"
METHODS = {
    "ReplayProtector": ("is_replay", "record_nonce", "check_and_record", "is_valid"),
    "CryptoManager": ("check_and_record_nonce",),
}
_WINDOWS = {"ReplayProtector": "max_age_seconds", "CryptoManager": "REPLAY_WINDOW_SECONDS"}
# The names that an unmodified clean-up method may use.
_SCAN_NAMES = {
    *(TIMES, "_seen_nonces", "time", "list", "tuple", "set", "len", "logger", "debug", "info"),
    *("items", "keys", "get", "copy", "append", "add", "discard", "remove", "pop", "difference_update"),
}
_WINDOW_S = 1000  # unlike any default, to expose a method that takes its window from elsewhere


class _Silent:
    """Stands in for loggers, and for what a constructor would have set and a log line may name."""

    def __getattr__(self, name: str) -> _Silent:
        return self

    def __call__(self, *arguments: Any, **options: Any) -> _Silent:
        return self


def check_class(owner: type) -> None:
    """Raise an exception that says how `owner` differs from v1.2's class of that name, if it does."""
    kind = owner.__name__
    for name in (CLEANUP, *METHODS[kind]):
        if not isinstance(vars(owner).get(name), FunctionType):
            raise ValueError(f"it has no plain method {name}")
    scan = vars(owner)[CLEANUP]
    if "__slots__" in vars(owner) or type(owner).__setattr__ is not type.__setattr__:
        raise ValueError("it restricts its attributes")
    if scan.__code__.co_argcount != 1 or scan.__kwdefaults__ or scan.__closure__ or "time" not in scan.__globals__:
        raise ValueError(f"{CLEANUP} takes arguments, is decorated, or has another clock")
    # No trial would find a limit on the number of nonces, for example. Its name or number shows in the code.
    if unknown := set(_names_and_numbers(scan.__code__)) - _SCAN_NAMES - {_WINDOWS[kind]}:
        raise ValueError(f"{CLEANUP} uses {', '.join(sorted(unknown))}")
    _try_methods(owner)


def _names_and_numbers(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names_and_numbers(constant)
        elif isinstance(constant, (int, float)) and constant:
            yield str(constant)


def _trial_object(owner: type, now: float) -> Any:
    """Return an object with copies of the methods, which see a stopped clock and log nothing. No constructor runs."""
    host = vars(owner)[CLEANUP].__globals__
    scope = {
        name: _Silent() if each is logging or type(each) is logging.Logger else each for name, each in host.items()
    }
    scope |= {name: each.copy() for name, each in host.items() if type(each) in (list, set, dict, deque)}
    scope |= {"time": SimpleNamespace(**vars(time) | {"time": lambda: now}), "REPLAY_WINDOW_SECONDS": _WINDOW_S}
    members = {name: each for name, each in vars(owner).items() if not name.startswith("__")}
    for name, each in members.items():
        if isinstance(each, FunctionType) and each.__globals__ is host:
            members[name] = FunctionType(each.__code__, scope, name, each.__defaults__, each.__closure__)
    trial = type(owner.__name__, (), members | {"__getattr__": lambda self, name: _Silent()})()
    trial.max_age_seconds = _WINDOW_S
    return trial


def _try_methods(owner: type) -> None:
    """Run each method on a known set of nonces. Raise ValueError if its result or effect differs from v1.2's."""
    now = float(int(time.time()))
    trial = _trial_object(owner, now)
    recent = now - 5
    old = now - 2 * _WINDOW_S
    kept = {"known": recent, "ahead": now + 2 * _WINDOW_S, "at the edge": now - _WINDOW_S}
    before = kept | {"expired": now - _WINDOW_S - 0.5}
    recorded = kept | {"new": recent}
    calls: list[tuple[str, tuple[Any, ...], Any, dict[str, float]]] = [  # method, arguments, result, times afterwards
        (CLEANUP, (), None, kept),
        ("is_replay", ("new", recent), False, before),
        ("is_replay", ("new", old), True, before),
        ("is_replay", ("known", recent), True, before),
        ("record_nonce", ("known", now), None, kept | {"known": now}),
        ("check_and_record", ("new", recent), True, recorded),
        ("check_and_record", ("known", recent), False, before),
        ("is_valid", ("new", recent), (True, None), recorded),
        ("is_valid", ("new", old), (False, "Timestamp too old"), before),
        ("is_valid", ("known", recent), (False, "Replay detected"), before),
        ("check_and_record_nonce", ("new", recent), True, kept | {"new": now}),
        ("check_and_record_nonce", ("new", old), False, before),
        ("check_and_record_nonce", ("known", recent), False, before),
    ]
    for name, arguments, result, after in calls:
        if name in (CLEANUP, *METHODS[owner.__name__]):
            trial._seen_nonces = set(before)
            trial._nonce_timestamps = dict(before)
            if getattr(trial, name)(*arguments) != result:
                raise ValueError(f"{name}{arguments} does not return {result}")
            if (trial._seen_nonces, trial._nonce_timestamps) != (set(after), after):
                raise ValueError(f"{name} remembers other nonces or times")
