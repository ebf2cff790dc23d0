"""Imports a package's modules lazily, so that ``import peercore`` is fast and ``peercore.cbor`` still works.

A package calls these functions from its module-level ``__getattr__`` and ``__dir__`` (PEP 562).
"""

from __future__ import annotations

import importlib
import sys
from types import ModuleType
lazy import pkgutil


def load(package: str, name: str) -> ModuleType:
    """Return the module `name` of a package, for its ``__getattr__``. Raises AttributeError if there is none."""
    if name.isidentifier() and not name.startswith("__"):  # importing `__main__` would run the command line
        try:
            return importlib.import_module(f"{package}.{name}")
        except ModuleNotFoundError as error:
            if error.name != f"{package}.{name}":
                raise
    raise AttributeError(f"module {package!r} has no attribute {name!r}")


def names(package: str) -> list[str]:
    """Return what a package has, and its public modules, for its ``__dir__``."""
    module = sys.modules[package]
    found = {each.name for each in pkgutil.iter_modules(module.__path__) if not each.name.startswith("_")}
    return sorted({*vars(module), *vars(module).get("__all__", ()), *found})
