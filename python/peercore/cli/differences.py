"""Places in a stack's sources where the native services may do something else than v1.2's: hints, no failures."""

from __future__ import annotations

import ast
import importlib
import os
from collections.abc import Collection, Iterator
from operator import attrgetter
from pathlib import Path
from types import ModuleType

from peercore.overlay.catalog import PACKAGE, SERVICES, is_services_folder, modules_in

RETRY_AFTER = "retry_after is a float, in v1.2 whole seconds: see docs/reference/migration.md#rate-limiter"
TIMES = "created_at and expires_at are datetimes, in v1.2 text: see docs/reference/migration.md#offline-queue"
NAME = "imports v1.2's service by a name that is not replaced: see docs/reference/migration.md#other-names"
PATCH = "patches something that the native services do not use: see docs/reference/migration.md#what-holds-everywhere"

_PATCHING = frozenset({"patch", "setattr"})  # of unittest.mock, and of pytest's monkeypatch
_LOADING = frozenset({"spec_from_file_location", "SourceFileLoader", "run_path"})
_NOT_USED = frozenset({"aiohttp", "time"})  # modules that v1.2's services do their work with


def differences(tree: ast.Module, services: Collection[str], file: Path) -> Iterator[tuple[str, int]]:
    """Yield a hint and a line for each such place in a file.

    services: those that the file imports. What has the same name in other files is hardly theirs.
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
    """Whether an import finds a service in a v1.2 folder that is a package of another name, or inside another one."""
    module, level = ("", 0) if isinstance(node, ast.Import) else (node.module or "", node.level)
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
    """Whether a service's file is there, and does not itself hand out the native one."""
    found = modules_in(str(folder)).get(service)
    return found is not None and os.access(found, os.R_OK) and b"peercore" not in Path(found).read_bytes()


def _loads_by_path(call: ast.Call) -> bool:
    """Whether a call loads a service from its file, which the overlay does not see."""
    if getattr(call.func, "attr", getattr(call.func, "id", "")) not in _LOADING:
        return False
    texts = (each.value for each in ast.walk(call) if isinstance(each, ast.Constant) and isinstance(each.value, str))
    return any(text.endswith(".py") and Path(text).stem in SERVICES for text in texts)


def _patches_in_vain(call: ast.Call, services: Collection[str]) -> bool:
    """Whether a call patches, by its name in a text, what is not there or has no effect."""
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
    """Whether a module has a name, which may be dotted, though a package may be missing that is needed to use it."""
    try:
        attrgetter(name)(module)
    except AttributeError:
        return False
    except ImportError:
        pass
    return True
