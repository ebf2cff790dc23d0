"""Replacing single names inside a v1.2 module, after it has been imported: how grafts enter peer_service.

The module stays the stack's own. Its finder and loader run as ever; only when its code has run are the names in it set
to the native objects. What that code has made of the old ones by then (subclasses, default arguments, instances) stays.
"""

from __future__ import annotations

import importlib
import sys
import threading
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, NamedTuple

from peercore.overlay.catalog import Graft

_ABSENT = object()


class _Done(NamedTuple):
    """Names that were replaced in a module or class."""

    owner: Any
    originals: dict[str, Any]  # `_ABSENT` for a method that the class did not define itself


class Grafts:
    """The replacements that are wanted, and those that have been made.

    Thread-safe. `wanted` is replaced as a whole and never changed in place; nothing is imported under the lock.
    """

    def __init__(self) -> None:
        self.wanted: frozenset[tuple[str, Graft]] = frozenset()  # import name of a host, and what to replace in it
        self.lock = threading.Lock()
        self._done: dict[tuple[str, Graft], _Done] = {}

    def wanted_in(self, name: str) -> list[Graft]:
        """Return what is to be replaced in the module imported as `name`."""
        return [graft for host, graft in self.wanted if host == name]

    def wrap(self, spec: ModuleSpec) -> ModuleSpec | None:
        """Let the module of `spec` be changed once its code has run; None if its loader is of the old kind."""
        if not hasattr(spec.loader, "exec_module"):
            return None
        loader: Any = _GraftingLoader(spec.loader, self)
        spec.loader = loader
        return spec

    def apply(self, name: str, graft: Graft, module: ModuleType) -> None:
        """Replace the names of `graft` in `module`, imported as `name`."""
        natives = natives_of(graft)
        with self.lock:
            owner, present = _slots(module, graft)
            old = {key: value for key, value in present.items() if value is not natives[key]}
            if not old or (name, graft) not in self.wanted:
                return
            done = self._done.get((name, graft))
            known = done.originals if done is not None and done.owner is owner else {}
            self._done[name, graft] = _Done(owner, {**known, **old})
            for key in old:
                setattr(owner, key, natives[key])

    def restore(self, name: str, graft: Graft) -> None:
        """Give the module imported as `name` its own objects back, except where other code has set others since."""
        if (name, graft) not in self._done:
            return
        natives = natives_of(graft)
        with self.lock:
            owner, originals = self._done.pop((name, graft))
            for key, original in originals.items():
                if vars(owner).get(key) is not natives[key]:
                    continue
                if original is _ABSENT:
                    delattr(owner, key)
                else:
                    setattr(owner, key, original)


def are_native(module: ModuleType, graft: Graft) -> list[bool]:
    """For each name of `graft` that has a place in `module`, whether it stands for the native object. Loads nothing."""
    native = vars(sys.modules[graft.module]) if graft.module in sys.modules else {}
    return [value is native.get(key) for key, value in _slots(module, graft)[1].items()]


def _slots(module: ModuleType, graft: Graft) -> tuple[Any, dict[str, Any]]:
    """Return the module or class that the names go into, and what they stand for there.

    A module gets no name that it does not have; a class gets every method.
    """
    if not graft.owner:
        return module, {key: vars(module)[key] for key in graft.names if key in vars(module)}
    owner = vars(module).get(graft.owner)
    return owner, {key: vars(owner).get(key, _ABSENT) for key in graft.names if isinstance(owner, type)}


def natives_of(graft: Graft) -> dict[str, Any]:
    """Import what takes the place of the names: name -> native object."""
    module = importlib.import_module(graft.module)
    return {key: getattr(module, key) for key in graft.names}


class _GraftingLoader:
    """Does what the module's own loader does, and is out of the way before the module's code runs."""

    def __init__(self, loader: Any, grafts: Grafts) -> None:
        self._loader = loader
        self._grafts = grafts

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        """As the module's own loader does."""
        module: ModuleType | None = self._loader.create_module(spec)
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Run the module's code, with its own loader on it, and replace the names."""
        spec = module.__spec__
        if spec is not None:
            spec.loader = self._loader
        module.__loader__ = self._loader
        self._loader.exec_module(module)
        name = module.__name__ if spec is None else spec.name
        for graft in self._grafts.wanted_in(name):
            self._grafts.apply(name, graft, module)
