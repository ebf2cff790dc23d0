"""`changed_tests.py [BASE] -- PYTEST_ARGUMENT…` runs the tests of what differs from BASE, and of its users.

BASE is `origin/main` by default, or `main` in a clone without a remote. The choice is a guess that saves time: it
follows imports for one step, where following them to the end would choose nearly every test. CI makes no choice.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterable
from functools import cache
from pathlib import Path, PurePosixPath
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]
PACKAGE = "python/peercore"
_IMPORT_ROOTS = ("python", ".", "tests/support", "tests/parity/support")
_NATIVE = re.compile(r"(?!.*\.py$)(cpp/|tests/(cpp|sim|fuzz|data/(link|noise|onion))/|(tests/)?CMakeLists\.txt)")
_NATIVE_COMPONENT = re.compile(r"cpp/(?:src|bindings|include/peercore)/(\w+)/")
_USED_BY_ALL = re.compile(r"pyproject\.toml|CMakeLists\.txt|cpp/(cmake/|[\w.]+$|bindings/[\w.]+$)|tests/conftest\.py")
# Components of the core that have no package of their name, with the packages through which Python uses them.
_PACKAGES_OF = {
    "bandwidth": ["node/bandwidth.py"],
    "crdt": ["registry"],
    "crypto": ["identity.py", "node"],
    "link": ["node"],
    "net": ["node", "pool", "transports", "wire"],
    "spaces": ["mesh/spaces"],
    "storage": ["queue"],
}
# Each part of a mesh is used by `Mesh`, but most users of `Mesh` never call that part. They must name it to count.
_MESH_PART = re.compile(rf"{PACKAGE}/mesh/(gateway|servers|spaces|tasks|wake)/")
_NAMES_OF_PART = {
    "gateway": r"gateway|asgi_app",
    "servers": r"load_config|mesh\.servers|--config",
    "spaces": r"\.spaces?\b|\"space\"",
    "tasks": r"\.tasks\.(submit|serve|map|get)|peercore\.(mesh\.)?tasks|\"jobs\"",
    "wake": r"\bwak(e|ing)",
}


class Choice(NamedTuple):
    """Whether the C++ tests run, and which files of Python tests."""

    cpp: bool
    files: list[str]


def changed_files(base: str | None) -> list[str]:
    """Return the files that differ from where this branch left `base`, with those that are not committed."""
    base = base or ("origin/main" if _git("branch", "--remotes", "--list", "origin/main") else "main")
    try:
        (fork,) = _git("merge-base", base, "HEAD")
    except subprocess.CalledProcessError:
        sys.exit(f"This clone has no history in common with {base}. Fetch it, or name another commit as BASE.")
    return [*_git("diff", "--name-only", "--no-renames", fork), *_git("ls-files", "--others", "--exclude-standard")]


def _git(*words: str) -> list[str]:
    command = ["git", "-c", "core.quotePath=false", *words]
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()


def choose(changed: Iterable[str]) -> Choice:
    """Return the tests for these paths, which are relative to the root."""
    changed = list(changed)
    files = {test for path in changed for test in _tests_for(path)}
    return Choice(any(map(_NATIVE.match, changed)), sorted(files))


def _tests_for(path: str) -> set[str]:
    if _USED_BY_ALL.match(path):
        return set(_tests())
    if native := _NATIVE_COMPONENT.match(path):
        packages = tuple(f"{PACKAGE}/{name}" for name in _PACKAGES_OF.get(native[1], [native[1]]))
        modules = (module for module in _sources(PACKAGE) if module.startswith(packages))
        return _tests_in(f"tests/python/{native[1]}").union(*map(_tests_for, modules))
    if path == f"{PACKAGE}/__main__.py":
        return _tests_in("tests/python/cli")
    if path.startswith(f"{PACKAGE}/"):
        return _tests_of_module(path) | {"tests/python/project/test_shape.py"}
    name = PurePosixPath(path)
    if name.name == "conftest.py":
        return _tests_in(str(name.parent))
    if path.startswith(("tests/", "benchmarks/")) and name.suffix == ".py" and not path.startswith("tests/data/"):
        users = {test for test in _tests() if any(path in {each, *_imports(each)} for each in _with_helpers(test))}
        if path in _imports("tests/conftest.py"):  # whose fixtures are named after their modules
            users |= _tests_that_mention(re.escape(name.stem))
        return users or _tests_that_mention(re.escape(name.stem))
    if path.startswith("tests/data/"):
        own = _tests_in("tests/python/release") if name.parts[2].startswith("release_") else set()
        return own | _tests_that_mention(re.escape(name.parts[2]))
    return set() if _NATIVE.match(path) else _tests_in("tests/python/project")


def _tests_of_module(path: str) -> set[str]:
    """Return the tests of a module's component, and those that import the module or a direct user of it."""
    users = {path} | {module for module in _sources(PACKAGE) if path in _imports(module)}
    folders = PurePosixPath(path).relative_to(PACKAGE).parts[:-1]
    if part := _MESH_PART.match(path):
        users.discard(f"{PACKAGE}/mesh/mesh.py")
        own = _tests_in(f"tests/python/{part[1]}") | _tests_that_mention(_NAMES_OF_PART[part[1]])
    else:
        own = {test for folder in folders for test in _tests_in(f"tests/python/{folder}")}
        # Tests reach a component's inner modules through its faces, such as those in services/.
        component = f"{PACKAGE}/{folders[0]}/" if folders and folders[0] not in ("base", "services") else path
        faces = (each for each in _sources(PACKAGE) if each.startswith((f"{PACKAGE}/services/", f"{PACKAGE}/cli/")))
        faces = (each for each in faces if any(used.startswith(component) for used in _imports(each)))
        users |= set(faces)
    own |= {f"tests/sim/mesh/test_{folder.removesuffix('s')}_scenarios.py" for folder in folders} & set(_tests())
    # The parity tests import a service by its name, and the tests of a command start a process.
    for face in users:
        if match := re.fullmatch(rf"{PACKAGE}/(?:services|cli)/(\w+)(?:/\w+)?\.py", face):
            places = ("tests/parity/",) if "/services/" in face else ("tests/python/cli/",)
            own |= {test for test in _tests_that_mention(rf"[\"_]{match[1]}\b") if test.startswith(places)}
    return own | {test for test in _tests() if any(users & _imports(each) for each in _with_helpers(test))}


def _tests_in(folder: str) -> set[str]:
    return {test for test in _tests() if test.startswith(f"{folder}/")}


@cache
def _tests_that_mention(pattern: str) -> set[str]:
    search = re.compile(pattern).search
    return {test for test in _tests() if any(search(_text(each)) for each in _with_helpers(test))}


@cache
def _tests() -> list[str]:
    return [path for path in _sources("tests") if "/test_" in path and not path.startswith("tests/data/")]


@cache
def _sources(folder: str) -> list[str]:
    return sorted(path.relative_to(ROOT).as_posix() for path in (ROOT / folder).rglob("*.py"))


@cache
def _text(path: str) -> str:
    return (ROOT / path).read_text(encoding="utf-8")


@cache
def _with_helpers(test: str) -> set[str]:
    """Return a test's file and all that it imports, directly or not, from outside the package."""
    found = [test]
    for path in found:
        found += [each for each in _imports(path) if each not in found and each in _helpers()]
    return set(found)


@cache
def _imports(path: str) -> set[str]:
    """Return the files that a file's imports may mean, also those inside functions and in code that it has as text.

    Most of them do not exist. They count all the same, so that a deleted module still has its users.
    """
    text, names = _text(path), set()
    for module, imported in re.findall(r"^[ \t]*from ([\w.]+) import (\([^)]*\)|.*)", text, re.M):
        for name in re.findall(r"\w+", imported):
            names |= {module, _exported().get(name, f"peercore.{name}") if module == "peercore" else f"{module}.{name}"}
    names.update(re.findall(r"^[ \t]*import ([\w.]+)", text, re.M))
    roots = (*_IMPORT_ROOTS, str(PurePosixPath(path).parent))
    places = (PurePosixPath(root, name.replace(".", "/")) for name in names for root in roots)
    return {file for place in places for file in (f"{place}.py", f"{place}/__init__.py")}


@cache
def _helpers() -> set[str]:
    return {*_sources("tests"), *_sources("benchmarks")}


@cache
def _exported() -> dict[str, str]:
    """Return the modules of the classes that `peercore` itself offers."""
    imports = re.findall(r"from (peercore\.[\w.]+) import (\w+)", _text(f"{PACKAGE}/__init__.py"))
    return {name: module for module, name in imports}


def main(arguments: list[str]) -> int:
    """Run the chosen tests, and return the exit code."""
    dashes = arguments.index("--")
    changed = changed_files(arguments[0] if dashes else None)
    choice = choose(changed)
    print(f"{len(changed)} files differ. {len(choice.files)} of {len(_tests())} files of Python tests concern them.")
    if choice.cpp and (code := subprocess.call(["make", "test-changed-cpp"], cwd=ROOT)):
        return code
    if not choice.files:
        print("No Python test has run. To test commits that are on the base already, name an earlier one as BASE.")
        return 0
    code = subprocess.call([sys.executable, "-m", "pytest", *arguments[dashes + 1 :], *choice.files], cwd=ROOT)
    return 0 if code == 5 else code  # pytest's code for files that have only slow tests


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
