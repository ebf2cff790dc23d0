"""The one switch that selects v1.2's behaviour wherever peercore's default differs.

Objects take it as their argument `compat`. Those that are made without one have the side that was chosen for the
process, by `peercore.install(compat=...)`; by default the native one.
"""

from __future__ import annotations

V1_2 = "v1.2"
NATIVE = "native"

_process_has_v1_2 = False


def check_compat(compat: str | None) -> bool:
    """True for v1.2's behaviour, False for the native one; None means the process's.

    Raises ValueError for anything else.
    """
    if compat is None:
        return _process_has_v1_2
    if compat not in (V1_2, NATIVE):
        raise ValueError(f"compat must be {V1_2!r}, {NATIVE!r} or None, got {compat!r}")
    return compat == V1_2


def choose_for_process(compat: str) -> None:
    """Set what None means to every object that is made from now on. Raises ValueError as `check_compat` does."""
    global _process_has_v1_2
    _process_has_v1_2 = check_compat(compat)


def side(v1_2: bool) -> str:
    """Return the `compat` argument that passes this choice on."""
    return V1_2 if v1_2 else NATIVE
