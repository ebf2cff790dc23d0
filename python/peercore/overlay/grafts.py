"""Applies and undoes grafts. A graft patches single names in a v1.2 module, its host, with peercore's objects.

The host is found and loaded as usual, and is patched after its code has run. Subclasses, default arguments and
instances that this code has created therefore keep the original objects.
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

_Target = tuple[Any, str]  # a module or class, and a name in it


class _Patch(NamedTuple):
    """The value of a target before and after it was patched."""

    original: Any  # `_ABSENT` for a method that the class did not define itself
    native: Any


class Grafts:
    """The grafts that are wanted, and the patches that were applied for them.

    Thread-safe. `wanted` is replaced as a whole and never changed in place; nothing is imported under the lock.
    """

    def __init__(self) -> None:
        self.wanted: frozenset[tuple[str, Graft]] = frozenset()  # import name of a host, and what to replace in it
        self.lock = threading.Lock()
        self._applied: dict[tuple[str, Graft], dict[_Target, _Patch]] = {}

    def wanted_in(self, name: str) -> list[Graft]:
        """Return the grafts for the module imported as `name`."""
        return [graft for host, graft in self.wanted if host == name]

    def wrap(self, spec: ModuleSpec) -> ModuleSpec | None:
        """Have the module of `spec` patched once its code has run. Return None if its loader has no `exec_module`."""
        if not hasattr(spec.loader, "exec_module"):
            return None
        loader: Any = _PatchingLoader(spec.loader, self)
        spec.loader = loader
        return spec

    def apply(self, name: str, graft: Graft, module: ModuleType) -> None:
        """Replace the names of `graft` in `module`, imported as `name`."""
        replacements = _load_replacements(module, graft)
        with self.lock:
            if (name, graft) not in self.wanted:
                return
            targets = _targets(module, graft)
            # A reload makes new classes, and the old ones need not be kept alive.
            earlier = self._applied.get((name, graft), {})
            patches = self._applied[name, graft] = {each: patch for each, patch in earlier.items() if each in targets}
            for (owner, attribute), old in targets.items():
                native = replacements.get((owner, attribute))
                if native is not None and not _is_native(old, attribute, graft):
                    patches[owner, attribute] = _Patch(old, native)
                    setattr(owner, attribute, native)

    def restore(self, name: str, graft: Graft) -> None:
        """Undo `apply`, except for the targets that other code has patched since."""
        with self.lock:
            for (owner, attribute), (original, native) in self._applied.pop((name, graft), {}).items():
                if vars(owner).get(attribute) is not native:
                    continue
                if original is _ABSENT:
                    delattr(owner, attribute)
                else:
                    setattr(owner, attribute, original)


def are_native(module: ModuleType, graft: Graft) -> list[bool]:
    """Return for each target of `graft` in `module` whether it holds peercore's object. Nothing is imported."""
    return [_is_native(value, attribute, graft) for (_, attribute), value in _targets(module, graft).items()]


def _is_native(value: Any, attribute: str, graft: Graft) -> bool:
    """Return whether `value` is peercore's replacement. An automatic graft's closures are known by their globals."""
    native = vars(sys.modules[graft.module]) if graft.module in sys.modules else {}
    return getattr(value, "__globals__", None) is native if graft.automatic else value is native.get(attribute)


def _targets(module: ModuleType, graft: Graft) -> dict[_Target, Any]:
    """Return the targets with their current values. A class may gain a method, but a module gains no name."""
    names = getattr(module, "__dict__", {})  # sys.modules may hold any object
    if not graft.owners:
        return {(module, attribute): names[attribute] for attribute in graft.names if attribute in names}
    owners = [names[each] for each in graft.owners if isinstance(names.get(each), type)]
    return {(owner, attribute): vars(owner).get(attribute, _ABSENT) for owner in owners for attribute in graft.names}


def _load_replacements(module: ModuleType, graft: Graft) -> dict[_Target, Any]:
    """Import the replacement for each target that is not patched yet. None means that the target stays as it is."""
    source = importlib.import_module(graft.module)
    return {
        (owner, attribute): source.replacement(owner) if graft.automatic else getattr(source, attribute)
        for (owner, attribute), value in _targets(module, graft).items()
        if not _is_native(value, attribute, graft)
    }


class _PatchingLoader:
    """Wraps a host's loader, to patch the host after its code has run. That code sees only the original loader."""

    def __init__(self, loader: Any, grafts: Grafts) -> None:
        self._loader = loader
        self._grafts = grafts

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        """Delegate to the original loader."""
        module: ModuleType | None = self._loader.create_module(spec)
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Restore the original loader, run the module's code, and apply the grafts."""
        spec = module.__spec__
        if spec is not None:
            spec.loader = self._loader
        module.__loader__ = self._loader
        self._loader.exec_module(module)
        name = module.__name__ if spec is None else spec.name
        for graft in self._grafts.wanted_in(name):
            self._grafts.apply(name, graft, module)
