"""Passes the overlay on to the Python processes that a program starts, through environment variables.

`export` writes the choice of services to the environment and puts the start-up folder at the head of PYTHONPATH; a
child interpreter then finds our ``sitecustomize`` there, which calls `install_from_environment`. Forked children need
none of it, they inherit the finder. Interpreters started with -E, -I or -S ignore it, as they ignore PYTHONPATH.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, MutableMapping

from peercore.base.variables import unquoted
from peercore.compat import NATIVE, V1_2
from peercore.overlay import install
from peercore.overlay.catalog import ALL

MODULES = "PEERCORE_MODULES"
"""Services to replace, separated by commas; ``all`` for every module that can be; unset or empty for none."""

BARE = "PEERCORE_BARE"
"""``0``, ``false``, ``no`` or ``off`` leaves the bare spellings alone."""
_NO = ("0", "false", "no", "off")

COMPAT = "PEERCORE_COMPAT"
"""``v1.2`` selects v1.2's defaults for all services. Unset or empty selects peercore's."""

STARTUP_FOLDER = os.path.join(os.path.dirname(os.path.abspath(__file__)), "startup")
"""Folder that holds our sitecustomize.py and nothing else."""


def choice(environ: MutableMapping[str, str] = os.environ) -> tuple[tuple[str, ...], bool] | None:
    """Return the services that the environment selects, and whether to replace their bare names too.

    An empty tuple means all services. The result is None if the environment selects none.
    """
    names = [name.strip() for name in unquoted(environ.get(MODULES, "")).split(",") if name.strip()]
    if not names:
        return None
    bare = unquoted(environ.get(BARE, "")).lower()
    if bare not in (*_NO, "", "1", "true", "yes", "on"):
        raise ValueError(f"{BARE} must be 1, true, yes or on, or 0, false, no or off, got {environ[BARE]!r}")
    return (() if set(names) == {ALL} else tuple(names)), bare not in _NO


def chosen_compat() -> str | None:
    """Return what the environment asks for as `compat`. Raises ValueError."""
    if (compat := unquoted(os.environ.get(COMPAT, ""))) not in (V1_2, NATIVE, ""):
        raise ValueError(f"{COMPAT} must be {V1_2}, {NATIVE} or empty, got {os.environ[COMPAT]!r}")
    return compat or None


def export(
    modules: Iterable[str],
    bare: bool,
    environ: MutableMapping[str, str] = os.environ,
    search_path: Iterable[str] = (),
    compat: str | None = None,
) -> None:
    """Set `environ` so that child interpreters install `modules` (empty: all) before they run anything.

    search_path: folders a child needs on its path to find peercore at all, put behind the start-up folder.
    """
    environ[MODULES] = ",".join(modules) or ALL
    environ[BARE] = "1" if bare else "0"
    if compat is not None:
        environ[COMPAT] = compat
    first = [STARTUP_FOLDER, *search_path]
    known = environ.get("PYTHONPATH")
    rest = known.split(os.pathsep) if known else []  # an empty entry beside others is the current folder
    environ["PYTHONPATH"] = os.pathsep.join([*first, *(entry for entry in rest if entry not in first)])


def install_from_environment() -> None:
    """Install what PEERCORE_MODULES asks for; nothing when it is unset. Raises as `peercore.install` does."""
    asked = choice()
    if asked is not None:
        modules, bare = asked
        install(*modules, bare=bare, compat=chosen_compat())
