"""Imports the module that ``peercore mesh worker`` is given, and finds its task classes.

A file is imported from its own directory, as Python runs a script. Only if that fails is it imported as part of its
package. The order matters, because a module's name is visible in its loggers and to the submitters of its jobs.
"""

from __future__ import annotations

import importlib
import os
import sys
from importlib.machinery import PathFinder
from pathlib import Path
from types import LazyImportType, ModuleType
from typing import TYPE_CHECKING, cast

import typer

if TYPE_CHECKING:
    from peercore.tasks import Task


def task_classes(given: str) -> list[type[Task]]:
    """Return the classes that a module or its submodules define, and those in its `__all__`.

    A class that it only imports may be one that it submits, for other workers to run.
    """
    from peercore.tasks import Task

    module = _import_file(given) if given.endswith(".py") else _import_from(Path.cwd(), given, given)
    _resolve_lazy_imports(module)
    kinds = [
        each
        for key, each in vars(module).items()
        if isinstance(each, type) and Task in each.__mro__ and cast(type[Task], each).process is not Task.process
        if key in getattr(module, "__all__", ()) or f"{each.__module__}.".startswith(f"{module.__name__}.")
    ]
    if not kinds:
        raise typer.BadParameter(f"{given} defines no subclass of Task, and has none in __all__", param_hint="MODULE")
    return list(dict.fromkeys(kinds))


def _resolve_lazy_imports(module: ModuleType) -> None:
    """Load the lazy imports that may be task classes to serve. The others stay lazy, since they may be slow."""
    for key, each in list(vars(module).items()):
        if isinstance(each, LazyImportType):
            is_from_submodule = f"'{module.__name__}." in repr(each)  # only the repr tells what it imports
            if is_from_submodule or key in getattr(module, "__all__", ()):
                getattr(module, key)


def _import_file(given: str) -> ModuleType:
    path = Path(given).absolute()
    if not path.is_file():
        raise _missing(given)
    normalized = Path(os.path.normpath(path))
    package = _outermost_package(normalized)
    if package and path.stem in sys.modules:  # the name of a file such as shop/email.py is taken
        return _import_in_package(normalized, package, given)

    earlier = set(sys.modules)
    try:
        module = _import_from(path.parent, path.stem, given)
    except (ImportError, AttributeError) as error:  # the latter if shop/redis.py hides the library that it wraps
        if isinstance(error, ImportError):
            package = _package_needed(normalized, error) or package
        if package is None:
            raise
        first_error = error
    else:
        if package:
            sys.path.append(str(package.parent))  # a task may import its package only when it runs
        return module

    _forget_directory(path.parent, earlier)
    try:
        return _import_in_package(normalized, package, given)
    except ModuleNotFoundError as error:
        if error.name and PathFinder.find_spec(error.name, [str(path.parent)]):
            raise first_error from None  # the file imports its neighbours as a script does, so this was the real cause
        raise


def _import_in_package(path: Path, package: Path, given: str) -> ModuleType:
    name = ".".join(path.relative_to(package.parent).with_suffix("").parts)
    return _import_from(package.parent, name.removesuffix(".__init__"), given)


def _import_from(directory: Path, name: str, given: str) -> ModuleType:
    if not all(name.split(".")):
        raise _missing(given)
    sys.path.insert(0, str(directory))
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if f"{name}.".startswith(f"{error.name}."):
            raise _missing(given) from None
        raise


def _outermost_package(path: Path) -> Path | None:
    """Return the directory of the top-level package that contains a file, going by ``__init__.py`` files."""
    package = None
    for directory in path.parents:
        if not directory.name.isidentifier() or not (directory / "__init__.py").is_file():
            break
        package = directory
    return package


def _package_needed(path: Path, error: ImportError) -> Path | None:
    """Return the directory above a file that its failed import refers to. It need not have an ``__init__.py``."""
    if error.name:
        return next((each for each in path.parents if each.name == error.name.partition(".")[0]), None)
    if "relative import" in str(error):  # this error has no class of its own
        return _outermost_package(path) or path.parent
    return None


def _forget_directory(directory: Path, earlier: set[str]) -> None:
    """Undo the imports from a package's directory, where a file such as ``celery.py`` hides the real module."""
    sys.path.remove(str(directory))
    for name in set(sys.modules) - earlier:
        top_level = directory / name.partition(".")[0]
        file = Path(getattr(sys.modules[name], "__file__", None) or "")
        if file == top_level.with_suffix(".py") or top_level in file.parents:
            del sys.modules[name]


def _missing(given: str) -> typer.BadParameter:
    return typer.BadParameter(f"there is no module {given!r}", param_hint="MODULE")
