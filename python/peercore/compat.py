"""The `compat` option, which selects v1.2's behaviour wherever peercore's default differs.

peercore changes some of v1.2's behaviour on purpose, but an application may rely on the original. The services
therefore take ``compat="v1.2"`` or ``compat="native"``, which means peercore's own behaviour. With None, they use the
process-wide default. That is ``"native"`` unless ``peercore.install(compat=...)`` has changed it.

`compat` only chooses defaults. An argument that the caller has passed always applies.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, cast

V1_2 = "v1.2"
NATIVE = "native"

_process_has_v1_2 = False


def check_compat(compat: str | None) -> bool:
    """Return whether `compat` selects v1.2's behaviour. None stands for the process-wide default.

    Raises ValueError for an unknown value.
    """
    if compat is None:
        return _process_has_v1_2
    if compat not in (V1_2, NATIVE):
        raise ValueError(f"compat must be {V1_2!r}, {NATIVE!r} or None, got {compat!r}")
    return compat == V1_2


def choose_for_process(compat: str) -> None:
    """Set the default for the objects that are created from now on. Raises ValueError for an unknown value."""
    global _process_has_v1_2
    _process_has_v1_2 = check_compat(compat)


def side(v1_2: bool) -> str:
    """Convert a result of `check_compat` back to a `compat` value, which no longer depends on the default."""
    return V1_2 if v1_2 else NATIVE


def v1_2_defaults[Function: Callable[..., Any]](**defaults: object) -> Callable[[Function], Function]:
    """Give a function's keyword-only parameters other defaults for calls whose `compat` selects v1.2's behaviour.

    The function itself could not tell an omitted argument from one that equals the default in its signature.
    """

    def decorate(function: Function) -> Function:
        @functools.wraps(function)
        def with_defaults(*args: Any, **given: Any) -> Any:
            return function(*args, **(defaults | given if check_compat(given.get("compat")) else given))

        return cast(Function, with_defaults)

    return decorate
