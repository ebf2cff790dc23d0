"""Replacing single names inside a v1.2 module, after it has been imported: how grafts enter their hosts.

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


_Slot = tuple[Any, str]  # a module or class, and a name in it


class _Done(NamedTuple):
    """A replacement that was made."""

    original: Any  # `_ABSENT` for a method that the class did not define itself
    native: Any


class Grafts:
    """The replacements that are wanted, and those that have been made.

    Thread-safe. `wanted` is replaced as a whole and never changed in place; nothing is imported under the lock.
    """

    def __init__(self) -> None:
        self.wanted: frozenset[tuple[str, Graft]] = frozenset()  # import name of a host, and what to replace in it
        self.lock = threading.Lock()
        self._done: dict[tuple[str, Graft], dict[_Slot, _Done]] = {}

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
        natives = natives_for(module, graft)
        with self.lock:
            if (name, graft) not in self.wanted:
                return
            present = _slots(module, graft)
            # A reload makes new classes, and the old ones need not be kept alive.
            done = {slot: each for slot, each in self._done.get((name, graft), {}).items() if slot in present}
            self._done[name, graft] = done
            for (owner, key), old in present.items():
                if (native := natives.get((owner, key))) is not None and not _is_native(old, key, graft):
                    done[owner, key] = _Done(old, native)
                    setattr(owner, key, native)

    def restore(self, name: str, graft: Graft) -> None:
        """Give the module imported as `name` its own objects back, except where other code has set others since."""
        with self.lock:
            for (owner, key), (original, native) in self._done.pop((name, graft), {}).items():
                if vars(owner).get(key) is not native:
                    continue
                if original is _ABSENT:
                    delattr(owner, key)
                else:
                    setattr(owner, key, original)


def are_native(module: ModuleType, graft: Graft) -> list[bool]:
    """For each name of `graft` that has a place in `module`, whether it stands for the native object. Loads nothing."""
    return [_is_native(value, key, graft) for (_, key), value in _slots(module, graft).items()]


def _is_native(value: Any, key: str, graft: Graft) -> bool:
    native = vars(sys.modules[graft.module]) if graft.module in sys.modules else {}
    return getattr(value, "__globals__", None) is native if graft.automatic else value is native.get(key)


def _slots(module: ModuleType, graft: Graft) -> dict[_Slot, Any]:
    """Return the places that the names go into, and what they stand for there.

    A module gets no name that it does not have; a class gets every method.
    """
    names = getattr(module, "__dict__", {})  # sys.modules may hold any object
    if not graft.owners:
        return {(module, key): names[key] for key in graft.names if key in names}
    owners = [names[each] for each in graft.owners if isinstance(names.get(each), type)]
    return {(owner, key): vars(owner).get(key, _ABSENT) for owner in owners for key in graft.names}


def natives_for(module: ModuleType, graft: Graft) -> dict[_Slot, Any]:
    """Import what goes into the places of `module` that are not native yet. None leaves a place as it is."""
    source = importlib.import_module(graft.module)
    return {
        (owner, key): source.replacement(owner) if graft.automatic else getattr(source, key)
        for (owner, key), value in _slots(module, graft).items()
        if not _is_native(value, key, graft)
    }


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
