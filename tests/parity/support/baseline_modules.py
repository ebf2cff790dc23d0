"""The baseline's modules: each loaded once, however many tests ask, and beside nothing of its name."""

from __future__ import annotations

import functools
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType

import ed25519_package

from peercore.bench.baseline import MODULE_PREFIX, load_file

FOLDER = Path(__file__).parents[3] / "benchmarks" / "baseline"

_IMPORTS = {
    "distributed_registry": ("registry",),
    "entry_validator": ("distributed_registry", "ed25519"),
    "message_router": ("registry",),
}
"""What a module imports by its bare name."""


def baseline(name: str) -> ModuleType:
    """Return the baseline of service `name`, loaded once. Pickle finds its classes, whoever loaded it again since."""
    module = _loaded(name)
    sys.modules[module.__name__] = module
    return module


@functools.cache
def _loaded(name: str) -> ModuleType:
    found = {each: _imported(each) for each in _IMPORTS.get(name, ())}
    with _names(found):
        return sys.modules.get(f"{MODULE_PREFIX}{name}") or load_file(FOLDER / f"{name}.py")


def second_copy(name: str) -> ModuleType:
    """Load the baseline of service `name` again: in v1.2 each spelling of an import gives one."""
    first = baseline(name)
    found = {each: _imported(each) for each in _IMPORTS.get(name, ())}
    with _names({**found, first.__name__: first}):
        return load_file(FOLDER / f"{name}.py")


def _imported(name: str) -> ModuleType:
    return ed25519_package if name == "ed25519" else baseline(name)


@contextmanager
def _names(modules: dict[str, ModuleType]) -> Iterator[None]:
    """Let imports of these names give these modules, meanwhile."""
    before = {name: sys.modules.get(name) for name in modules}
    sys.modules.update(modules)
    try:
        yield
    finally:
        for name, module in before.items():
            if module is None:
                sys.modules.pop(name, None)
            else:
                sys.modules[name] = module
