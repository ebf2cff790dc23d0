"""Checks for ``doctor`` whether the native services have every name that an application uses.

The application is parsed and never imported. `source_reader` collects the uses in each file. Each use is compared with
the native module and with the application's own v1.2 module, to tell what the migration would break from what is broken
already. Star imports are reported but not followed. A private attribute is noticed only in a file that imports the
service.
"""

from __future__ import annotations

import ast
import dis
import importlib
import os
import re
import warnings
from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from pathlib import Path
from types import FunctionType, ModuleType
from typing import NamedTuple

from peercore.cli.differences import differences, has
from peercore.cli.source_reader import NAMED_GRAFTS, Function, SourceReader, Use, importing_functions, is_private
from peercore.overlay.catalog import PACKAGE, SERVICES, is_services_folder, modules_in

NOT_READ = "was not analyzed"
CANNOT_TELL = "cannot determine"
"""`doctor` looks for these two phrases to count the warnings about code that could not be checked."""
IN_TESTS = "in tests: "
"""Begins each warning that is only about test files."""

_TEST_FILE = re.compile(r"(^|/)(tests?(/|$)|(test_[^/]*|[^/]*_test|tests|conftest)\.py$)")
_NOT_ON_IMPORT = re.compile(r"__name__ == '__main__'|(\w+\.)?TYPE_CHECKING")
_V1_2_HOOKS = {"message_router": ("_route_direct", "_route_broadcast", "_route_multicast", "_route_anycast")}
"""Private methods of v1.2 that are known without its source file."""
_NOT_ITS_OWN = frozenset({"__pycache__", "node_modules", "site-packages", "build", "dist"})


class Fit(NamedTuple):
    """How the stack's use of one service compares with the native module."""

    places: int
    """The number of places that use a name of the service."""
    private: list[str]
    """The private attributes that the application uses, and that the native objects have."""
    missing: list[Use]
    """Uses of names that only the v1.2 module has. Without that module, all names that the native one lacks."""
    doubtful: list[Use]
    """Uses that the native module lacks and v1.2 may have. Most are attributes of objects of an unknown class."""
    nowhere: list[Use]
    """Uses of names that both modules lack, which fail even without peercore."""


def examine(folder: Path, services: dict[str, str]) -> tuple[dict[str, Fit], list[str]]:
    """Analyze every Python file below `folder`, and return a `Fit` for each service and a list of warnings.

    The warnings name what could not be read or resolved, and code for which the native services behave differently.
    `services` maps the names of the application's v1.2 modules to their files.
    """
    trees, notes = _parse_all(folder)
    replaced = {name: _take(trees, Path(services[name])) if name in services else None for name in SERVICES}
    hosts = {services.get(graft.host): name for name, graft in NAMED_GRAFTS.items()}
    helpers = {path: importing_functions(tree) for path, tree in trees.items()}
    by_module = {path.stem: found for path, found in helpers.items() if found}
    grafted = {name for graft in NAMED_GRAFTS.values() for name in graft.names}
    class_names = {each.name for tree in trees.values() for each in _classes(tree)} - grafted
    homes = {Path(file).parent for file in services.values()}
    readers = []
    different: dict[str, list[tuple[str, str]]] = {}  # hint -> files and places
    for path, tree in trees.items():
        name = str(path.relative_to(folder))
        package = PACKAGE if path.parent in homes else ""
        is_other = partial(_is_other_module, {path.parent} - homes)
        reader = SourceReader(
            name, package, hosts.get(str(path)), by_module | {"": helpers[path]}, class_names, is_other
        )
        try:
            reader.visit(tree)
        except RecursionError:
            notes += warnings_at("{}", [(name, f"{name} {NOT_READ}: it is nested too deeply")])
            continue
        readers.append(reader)
        if reader.unknown:
            places = [(name, f"{name}:{line}") for line in sorted(reader.unknown)]
            notes += warnings_at(
                f"{CANNOT_TELL} which module is imported, or which of its names are used ({{}})", places
            )
        for hint, line in differences(tree, reader.uses, path):
            different.setdefault(hint, []).append((name, f"{name}:{line}"))
    fits = {name: _fit(name, module, replaced[name], readers) for name, module in SERVICES.items()}
    for name, graft in NAMED_GRAFTS.items():
        host = trees.get(Path(services.get(graft.host, "")), ast.Module([], []))
        last = {each.name: each for each in _classes(host) if each.name in graft.names}  # the last definition wins
        fits[name] = _fit(name, graft.module, _Original([*last.values()]) if last else None, readers)
    used = {node.attr for tree in trees.values() for node in ast.walk(tree) if isinstance(node, ast.Attribute)}
    for name, module in SERVICES.items():
        if (own := replaced[name]) and (added := ", ".join(own.added_methods(importlib.import_module(module), used))):
            notes.append(
                f"{CANNOT_TELL} whether the application calls these methods; peercore's {name} lacks them: {added}"
            )
    for name, module in SERVICES.items():
        ignored = _ignored_overrides(name, module, replaced[name], readers)
        template = f"peercore's {name} never calls these methods, which a subclass overrides: {{}}"
        notes += warnings_at(template, [(use.file, str(use)) for use in ignored])
    for name, fit in fits.items():
        doubtful = f"{CANNOT_TELL} whether these belong to v1.2's {name}; peercore's lacks them: {{}}"
        nowhere = f"neither the application's own {name} nor peercore's has {{}}"
        for template, uses in ((doubtful, fit.doubtful), (nowhere, fit.nowhere)):
            notes += warnings_at(template, [(use.file, str(use)) for use in uses])
    return fits, notes + [text for hint, places in different.items() for text in warnings_at(hint + " ({})", places)]


def warnings_at(template: str, places: Iterable[tuple[str, str]]) -> list[str]:
    """Return one warning for the places in test files, and one for the others, as far as there are any.

    places: each a file relative to the stack, and the text that stands for the place in the ``{}`` of `template`.
    """
    texts: dict[str, list[str]] = {}
    for file, text in dict.fromkeys(places):
        texts.setdefault(IN_TESTS if _TEST_FILE.search(file) else "", []).append(text)
    return [prefix + template.format(", ".join(each)) for prefix, each in texts.items()]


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
        # Follow a symbolic link only if it is the services directory. Others may lead anywhere.
        below[:] = [each for each in below if each == PACKAGE or not os.path.islink(os.path.join(parent, each))]
        yield parent, sorted(files)


def _parse_all(folder: Path) -> tuple[dict[Path, ast.Module], list[str]]:
    trees = {}
    notes: list[str] = []

    def note(path: str | Path, error: Exception) -> None:
        name = os.path.relpath(path, folder)
        notes.extend(warnings_at("{}", [(name, f"{name} {NOT_READ}: {error}")]))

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


def _take(trees: dict[Path, ast.Module], file: Path) -> _Original:
    """Remove a module from `trees`, or all modules of a package, and return what they define."""
    files = sorted(file.parent.rglob("*.py")) if file.stem == "__init__" else [file]
    all_read = all(path in trees for path in files)
    code = [statement for path in files if path in trees for statement in trees.pop(path).body]
    submodules = [path.parent.name if path.stem == "__init__" else path.stem for path in files if path != file]
    return _Original(code, submodules, all_read=all_read)


def _is_other_module(beside: Iterable[Path], name: str) -> bool:
    """Whether a folder that is not the services' has a module of a service's name, which is not v1.2's."""
    return any(name in modules_in(folder) and not is_services_folder(folder, name) for folder in map(str, beside))


def _fit(service: str, module_name: str, own: _Original | None, readers: list[SourceReader]) -> Fit:
    """Classify the uses of one service. `own` is the application's v1.2 code for it, if there is any."""
    those = [reader for reader in readers if service in reader.uses]
    uses = list(dict.fromkeys(use for reader in those for use in reader.uses[service]))
    private = list(dict.fromkeys(use for reader in those for use in reader.private if use.service in ("", service)))
    module = importlib.import_module(module_name)
    there = _attributes_of(module)
    fit = Fit(len(uses), sorted({use.name for use in private} & there), [], [], [])
    for use in (use for use in uses if not has(module, use.name)):
        if own is not None and use.name.rpartition(".")[2] in own.names:
            fit.missing.append(use)
        elif not use.guarded:  # code that expects a name to be missing loses nothing if v1.2 lacks it too
            (fit.missing if own is None else fit.nowhere if own.is_complete else fit.doubtful).append(use)
    for use in private:
        if own is not None and use.name not in there and use.name in own.private_names(use.owner):
            # A class that v1.2's module lacks is the stack's substitute, or never reached.
            (fit.missing if use.service and use.owner in own.names else fit.doubtful).append(use)
    return fit


def _ignored_overrides(service: str, module_name: str, own: _Original | None, readers: list[SourceReader]) -> list[Use]:
    """Return the methods of subclasses that override a private method which only v1.2's class has."""
    classes = [each for reader in readers for each in reader.defined]
    subclasses = [(each, each.owner) for each in classes if each.service == service]
    for parent, owner in subclasses:  # the loop appends the subclasses in other files, which we match by name
        children = [each for each in classes if parent.name in each.bases and not each.service]
        subclasses += [(each, owner) for each in children if (each, owner) not in subclasses]
    ignored = []
    for subclass, owner in subclasses:
        mixins = [each for each in classes if each.name in subclass.bases]
        in_v1_2 = own.private_names(owner) if own is not None else set()
        in_v1_2.update(_V1_2_HOOKS.get(service, ()))
        only_in_v1_2 = in_v1_2 - _attributes_of(importlib.import_module(module_name))
        ignored += [use for each in (subclass, *mixins) for use in each.methods if use.name in only_in_v1_2]
    return ignored


class _Original:
    """The definitions in a service's v1.2 source code.

    `names` has the top-level names. `is_complete` is False if there may be more, because a file is unreadable or
    defines names at run time.
    """

    def __init__(self, code: list[ast.stmt], submodules: Iterable[str] = (), *, all_read: bool = True) -> None:
        module = ast.Module(code, [])
        self._classes = _classes(module)
        self._returns = {each.name: each.returns for each in code if isinstance(each, Function) and each.returns}
        self.names = {*submodules, *_bound_in(module)}
        self.names.update(name for node in ast.walk(module) if isinstance(node, ast.Global) for name in node.names)
        self.is_complete = all_read and self.names.isdisjoint({"*", "__getattr__"})

    def added_methods(self, native: ModuleType, used: set[str]) -> Iterator[str]:
        """Yield the public methods with a name in `used` that its classes have and the native ones lack."""
        for each in self._classes:
            for name in dict.fromkeys(member.name for member in each.body if isinstance(member, Function)):
                is_used = name in used and not name.startswith("_") and hasattr(native, each.name)
                kind = getattr(native, each.name, object)
                if is_used and not hasattr(kind, name) and name not in _attributes_of_class(kind):
                    yield f"{each.name}.{name}"

    def private_names(self, owner: str) -> set[str]:
        """Return the private attributes of a class, or of what a function is declared to return, and of its bases.

        If the class is not known, return those of all classes.
        """
        kinds = re.findall(r"\w+", ast.unparse(self._returns[owner])) if owner in self._returns else [owner]
        family = [each for each in self._classes if each.name in kinds] or list(self._classes)
        found: set[str] = set()
        for member in family:  # the loop appends base classes
            bases = {getattr(base, "id", getattr(base, "attr", "")) for base in member.bases}
            family += [each for each in self._classes if each.name in bases and each not in family]
            stored = (n for n in ast.walk(member) if isinstance(n, ast.Attribute) and type(n.ctx) is ast.Store)
            found.update(_bound_in(member), (each.attr for each in stored if getattr(each.value, "id", "") == "self"))
        return set(filter(is_private, found))


def _bound_in(scope: ast.AST) -> Iterator[str]:
    """Yield the names that a module or class binds in its own body."""
    below = list(ast.iter_child_nodes(scope))
    for node in below:  # the loop appends child nodes
        if isinstance(node, Function | ast.ClassDef):
            yield node.name
        elif isinstance(node, ast.alias):
            yield node.asname or node.name.partition(".")[0]
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            yield node.id
        elif isinstance(node, ast.If) and _NOT_ON_IMPORT.fullmatch(ast.unparse(node.test)):
            below += node.orelse
        else:
            below += ast.iter_child_nodes(node)


def _classes(tree: ast.Module) -> list[ast.ClassDef]:
    return [node for node in ast.walk(tree) if isinstance(node, ast.ClassDef)]


@cache
def _attributes_of(module: ModuleType) -> set[str]:
    """Return the private attributes of a native module's classes, as far as they can be determined."""
    kinds = [value for value in vars(module).values() if isinstance(value, type)]
    return {name for kind in kinds for name in _attributes_of_class(kind) if is_private(name)}


def _attributes_of_class(kind: type) -> set[str]:
    """Return what a class has, with its fields and what its methods assign: v1.2 may have a property for those."""
    family = getattr(kind, "__mro__", ())  # v1.2's class may be a function here
    methods = [each for base in family for each in vars(base).values() if isinstance(each, FunctionType)]
    assigned = {step.argval for each in methods for step in dis.get_instructions(each) if step.opname == "STORE_ATTR"}
    return assigned.union(getattr(kind, "__dataclass_fields__", ()), *map(vars, family))
