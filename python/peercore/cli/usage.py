"""What a stack uses of the services that are replaced, and whether the native ones have it.

Read from its sources: nothing of the stack is imported. Star imports are not followed, and a private attribute is seen
only in a file that imports the service.
"""

from __future__ import annotations

import ast
import dis
import importlib
import os
import warnings
from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from pathlib import Path
from types import FunctionType, ModuleType
from typing import NamedTuple

from peercore.cli.differences import differences, has
from peercore.cli.source_reader import NAMED_GRAFTS, Function, SourceReader, Use, importing_functions, is_private
from peercore.overlay.catalog import PACKAGE, SERVICES, is_services_folder, modules_in

NOT_READ = "was not looked at"
CANNOT_TELL = "cannot tell"
"""In the warnings about what could not be checked."""

_NOT_ITS_OWN = frozenset({"__pycache__", "node_modules", "site-packages", "build", "dist"})


class Fit(NamedTuple):
    """places: in the stack's sources that name something of the service. private: attributes of its objects that they
    touch and that the native ones have. missing: what the native module does not have, of the things that are named
    and, where v1.2's own file says what is private to its classes, of those attributes. doubtful: missing attributes
    of objects that may as well be of another class of the stack."""

    places: int
    private: list[str]
    missing: list[Use]
    doubtful: list[Use]


def examine(folder: Path, services: dict[str, str]) -> tuple[dict[str, Fit], list[str]]:
    """Read every Python file below `folder`; return a Fit for each service, and warnings.

    These name what could not be read or resolved, and places where the native services do something else.

    services: v1.2's own modules, name -> file, which are replaced and say what is private to their classes.
    """
    trees, notes = _parse_all(folder)
    replaced = {name: _take(trees, Path(services[name])) if name in services else None for name in SERVICES}
    hosts = {services.get(graft.host): name for name, graft in NAMED_GRAFTS.items()}
    helpers = {path: importing_functions(tree) for path, tree in trees.items()}
    by_module = {path.stem: found for path, found in helpers.items() if found}
    grafted = {name for graft in NAMED_GRAFTS.values() for name in graft.names}
    classes = [each for tree in trees.values() for each in _classes(tree) if each.name not in grafted]
    class_names = {each.name for each in classes}
    homes = {Path(file).parent for file in services.values()}
    readers = []
    different: dict[str, list[str]] = {}  # hint -> where
    for path, tree in trees.items():
        name, package = str(path.relative_to(folder)), PACKAGE if path.parent in homes else ""
        is_other = partial(_is_other_module, {path.parent} - homes)
        reader = SourceReader(
            name, package, hosts.get(str(path)), by_module | {"": helpers[path]}, class_names, is_other
        )
        try:
            reader.visit(tree)
        except RecursionError:
            notes.append(f"{name} {NOT_READ}: it is nested too deeply")
            continue
        readers.append(reader)
        if reader.unknown:
            places = ", ".join(f"{name}:{line}" for line in sorted(set(reader.unknown)))
            notes.append(f"{CANNOT_TELL} which module is imported, or what is used of it ({places})")
        for hint, line in differences(tree, reader.uses, path):
            different.setdefault(hint, []).append(f"{name}:{line}")
    elsewhere = _private_names(classes)
    fits = {name: _fit(name, module, replaced[name], readers, elsewhere) for name, module in SERVICES.items()}
    for name, graft in NAMED_GRAFTS.items():
        host = trees.get(Path(services.get(graft.host, "")), ast.Module([], []))
        last = {each.name: each for each in _classes(host) if each.name in graft.names}  # of two, the later one counts
        fits[name] = _fit(name, graft.module, ast.Module([*last.values()], []), readers, elsewhere)
    for name, fit in fits.items():
        if fit.doubtful:
            places = ", ".join(map(str, fit.doubtful))
            notes.append(f"{CANNOT_TELL} whether these are attributes of {name}, which the native one lacks: {places}")
    return fits, notes + [f"{hint} ({', '.join(dict.fromkeys(places))})" for hint, places in different.items()]


def folders(root: Path, on_error: Callable[[OSError], object] | None = None) -> Iterator[tuple[str, list[str]]]:
    """Yield `root` and the stack's own folders below it, each once, with the names of their files."""
    seen: set[str] = set()
    for parent, below, files in os.walk(root, onerror=on_error, followlinks=True):
        real = os.path.realpath(parent)
        if real in seen or (seen and "pyvenv.cfg" in files):
            below.clear()
            continue
        seen.add(real)
        below[:] = sorted(each for each in below if each not in _NOT_ITS_OWN and not each.startswith("."))
        # Of the links only the services' own is followed: another may lead anywhere.
        below[:] = [each for each in below if each == PACKAGE or not os.path.islink(os.path.join(parent, each))]
        yield parent, sorted(files)


def _parse_all(folder: Path) -> tuple[dict[Path, ast.Module], list[str]]:
    trees, notes = {}, []

    def note(path: str | Path, error: Exception) -> None:
        notes.append(f"{os.path.relpath(path, folder)} {NOT_READ}: {error}")

    for parent, files in folders(folder, lambda error: note(error.filename, error)):
        for path in (Path(parent, each) for each in files if each.endswith(".py")):
            try:
                trees[path] = _parse(path)
            except (OSError, SyntaxError, ValueError, RecursionError, MemoryError) as error:
                note(path, error)
    return trees, notes


def _parse(path: Path) -> ast.Module:
    if not path.is_file():
        raise ValueError("it is not a regular file")
    source = path.read_bytes()  # the parser handles a UTF-8 BOM and a coding line, as an import does
    if source.startswith((b"\xff\xfe", b"\xfe\xff")):
        raise ValueError("it is UTF-16, which Python cannot import; save it as UTF-8")
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # about the stack's escape sequences, for example
        return ast.parse(source, path.name)


def _take(trees: dict[Path, ast.Module], file: Path) -> ast.Module:
    """Remove a module from `trees`, or all modules of a package, and return their code."""
    own = [path for path in trees if path == file or (file.stem == "__init__" and file.parent in path.parents)]
    return ast.Module([statement for path in own for statement in trees.pop(path).body], [])


def _is_other_module(beside: Iterable[Path], name: str) -> bool:
    """Whether a folder that is not the services' has a module of a service's name, which is not v1.2's."""
    return any(name in modules_in(folder) and not is_services_folder(folder, name) for folder in map(str, beside))


def _fit(service: str, module_name: str, own: ast.Module | None, readers: list[SourceReader], others: set[str]) -> Fit:
    """own: v1.2's code of the service. others: private names that other classes of the stack have."""
    own = own or ast.Module([], [])
    those = [reader for reader in readers if service in reader.uses]
    uses = list(dict.fromkeys(use for reader in those for use in reader.uses[service]))
    private = list(dict.fromkeys(use for reader in those for use in reader.private if use.service in ("", service)))
    module = importlib.import_module(module_name)
    there = _attributes_of(module)
    lacking = _private_names(_classes(own)) - there
    # Code that expects a name to be missing loses nothing if v1.2 does not have it either.
    in_v12 = {getattr(node, field, None) for node in ast.walk(own) for field in ("id", "name", "asname")}
    missing = [use for use in uses if not has(module, use.name) and (not use.guarded or use.name in in_v12)]
    doubtful = [use for use in private if use.name in lacking & others and not use.service]
    missing += [use for use in private if use.name in lacking and use not in doubtful]
    return Fit(len(uses), sorted({use.name for use in private} & there), missing, doubtful)


def _classes(tree: ast.Module) -> list[ast.ClassDef]:
    return [node for node in ast.walk(tree) if isinstance(node, ast.ClassDef)]


def _private_names(classes: Iterable[ast.ClassDef]) -> set[str]:
    """Return the private names of classes: methods, and whatever is assigned to `self`."""
    found = set()
    for owner in classes:
        found |= {each.name for each in owner.body if isinstance(each, Function)}
        stored = (each for each in ast.walk(owner) if isinstance(each, ast.Attribute) and type(each.ctx) is ast.Store)
        found |= {each.attr for each in stored if getattr(each.value, "id", "") == "self"}
    return set(filter(is_private, found))


@cache
def _attributes_of(module: ModuleType) -> set[str]:
    """Return what the objects of a native module's classes have, at least."""
    kinds = {each for value in vars(module).values() if isinstance(value, type) for each in value.__mro__}
    methods = [each for kind in kinds for each in vars(kind).values() if isinstance(each, FunctionType)]
    assigned = {step.argval for each in methods for step in dis.get_instructions(each) if step.opname == "STORE_ATTR"}
    return set(filter(is_private, assigned.union(*map(vars, kinds))))
