"""Finds code in an application that may behave differently on peercore than on v1.2.

Some differences raise no error, such as a value's new type or a mock that has no effect. `usage` passes in each file's
syntax tree. The checks are heuristics, so ``doctor`` reports their results as warnings.
"""

from __future__ import annotations

import ast
import importlib
import os
from collections.abc import Collection, Iterator
from operator import attrgetter
from pathlib import Path
from types import ModuleType

from peercore.overlay.catalog import PACKAGE, SERVICES, is_services_folder, modules_in

RETRY_AFTER = "retry_after is a float (an int in v1.2): see docs/reference/migration.md#rate-limiter"
TIMES = "created_at and expires_at are datetimes (strings in v1.2): see docs/reference/migration.md#offline-queue"
NAME = "this import bypasses peercore and loads the v1.2 service: see docs/reference/migration.md#other-names"
PATCH = "this patch fails or has no effect with peercore: see docs/reference/migration.md#all-services"

_PATCHING = frozenset({"patch", "setattr"})  # unittest.mock.patch and pytest's monkeypatch.setattr
_LOADING = frozenset({"spec_from_file_location", "SourceFileLoader", "run_path"})
_NOT_USED = frozenset({"aiohttp", "time"})  # modules that v1.2's services do their work with


def differences(tree: ast.Module, services: Collection[str], file: Path) -> Iterator[tuple[str, int]]:
    """Yield (warning, line number) for each finding in a file.

    `services` has the services that the file imports. A name such as ``retry_after`` is reported only for those.
    """
    for node in ast.walk(tree):
        if isinstance(node, (ast.Import, ast.ImportFrom)):
            if _names_services_otherwise(node, file):
                yield NAME, node.lineno
        elif isinstance(node, ast.Constant):
            if node.value == "retry_after" and "rate_limiter" in services:
                yield RETRY_AFTER, node.lineno
        elif isinstance(node, ast.Attribute):
            read = isinstance(node.ctx, ast.Load) and node.attr in ("created_at", "expires_at")
            if read and "persistent_offline_queue" in services:
                yield TIMES, node.lineno
        elif isinstance(node, ast.Call) and _patches_in_vain(node, services):
            yield PATCH, node.lineno
        elif isinstance(node, ast.Call) and _loads_by_path(node):
            yield NAME, node.lineno


def _names_services_otherwise(node: ast.Import | ast.ImportFrom, file: Path) -> bool:
    """Return whether an import reaches a v1.2 service through a renamed or nested package, which the overlay misses."""
    if isinstance(node, ast.Import):
        module = ""
        level = 0
    else:
        module = node.module or ""
        level = node.level
    names = [module, *(f"{module}.{each.name}".lstrip(".") for each in node.names)]
    for package, _, service in (name.rpartition(".") for name in names):
        if service not in SERVICES or (not level and package in ("", PACKAGE)):
            continue
        roots = file.parents[level - 1 : level] if level else file.parents
        for folder in (root.joinpath(*package.split(".")) for root in roots):
            inner = not level or folder.name != PACKAGE or (folder.parent / "__init__.py").exists()
            if inner and is_services_folder(str(folder), service) and _is_plain(folder, service):
                return True
    return False


def _is_plain(folder: Path, service: str) -> bool:
    """Return whether a service's file exists and does not mention peercore, as one that re-exports it would."""
    found = modules_in(str(folder)).get(service)
    return found is not None and os.access(found, os.R_OK) and b"peercore" not in Path(found).read_bytes()


def _loads_by_path(call: ast.Call) -> bool:
    """Whether a call loads a service from its file, which the overlay does not see."""
    if getattr(call.func, "attr", getattr(call.func, "id", "")) not in _LOADING:
        return False
    texts = (each.value for each in ast.walk(call) if isinstance(each, ast.Constant) and isinstance(each.value, str))
    return any(text.endswith(".py") and Path(text).stem in SERVICES for text in texts)


def _patches_in_vain(call: ast.Call, services: Collection[str]) -> bool:
    """Return whether a call patches a dotted name that the native services lack or do not use."""
    name = call.func.attr if isinstance(call.func, ast.Attribute) else getattr(call.func, "id", "")
    first = call.args[0] if call.args else None
    if name not in _PATCHING or not isinstance(first, ast.Constant) or not isinstance(first.value, str):
        return False
    if not services and not first.value.startswith(f"{PACKAGE}."):
        return False
    module, _, inner = first.value.removeprefix(f"{PACKAGE}.").partition(".")
    if module not in SERVICES:
        return module in _NOT_USED
    attribute = inner.partition(".")[0]
    return bool(attribute) and not has(importlib.import_module(SERVICES[module]), attribute)


def has(module: ModuleType, name: str) -> bool:
    """Return whether a module has an attribute, which may be dotted. One that needs a missing package counts."""
    try:
        attrgetter(name)(module)
    except AttributeError:
        return False
    except ImportError:
        pass
    return True
