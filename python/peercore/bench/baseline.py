"""Finding and loading the plain-Python services that the native ones are measured against.

The services are loaded from their files under private module names, so that nothing installed can take their place.
"""

from __future__ import annotations

import importlib.util
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType

import peercore

IN_CHECKOUT = Path("benchmarks") / "baseline"
MODULE_PREFIX = "peercore_measured_"
OURS = "baseline"
YOURS = "your services"
"""The display names of our own baseline, and of the services that the user gave with ``--against``."""
V1_2 = "v1.2 over HTTP"
"""The name of either one's connection pool where it is compared with a node."""


class NoBaseline(Exception):
    """Nothing to measure against; the text says what to do."""


@dataclass(frozen=True)
class Opponent:
    """A services folder whose modules are the other side of the comparison."""

    folder: Path
    name: str

    def file(self, component: str) -> Path:
        """Return the file of `component`. Raises NoBaseline."""
        path = self.folder / f"{component}.py"
        if not path.is_file():
            raise NoBaseline(f"no {component}.py in {self.folder}")
        return path

    def load(self, component: str) -> ModuleType:
        """Import `component` from the folder, whatever is installed in its place. Raises NoBaseline."""
        return load_file(self.file(component))


class _Alone(Opponent):
    def load(self, component: str) -> ModuleType:
        copy = ModuleType(component)  # the benchmarks tell the sides apart by their modules
        vars(copy).update(vars(importlib.import_module(f"peercore.services.{component}")))
        return copy


ALONE = _Alone(Path(peercore.__file__).with_name("services"), "none")
"""The opponent if there is no other. peercore runs as both sides, so that the benchmarks need no special case."""


def load_file(path: Path) -> ModuleType:
    """Import the service in `path` under a name of our own; its sibling modules are importable while it loads.

    Raises NoBaseline when an import inside it fails."""
    name = f"{MODULE_PREFIX}{path.stem}"
    spec = importlib.util.spec_from_file_location(name, path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module  # dataclasses look their module up there
    try:
        with _on_path(path.parent, path.parent.parent):
            spec.loader.exec_module(module)
    except ImportError as error:
        del sys.modules[name]
        raise NoBaseline(f"{path} cannot be imported: {error}") from error
    return module


@contextmanager
def _on_path(*folders: Path) -> Iterator[None]:
    added = [str(folder) for folder in folders]
    sys.path[:0] = added
    try:
        yield
    finally:
        for folder in added:
            if folder in sys.path:
                sys.path.remove(folder)


def checkout() -> Path | None:
    """Return the root of the peercore checkout around the working folder or around the package, or None."""
    roots = [Path.cwd(), *Path.cwd().parents, *Path(peercore.__file__).resolve().parents]
    return next((root for root in roots if (root / IN_CHECKOUT).is_dir() and (root / "python/peercore").is_dir()), None)


def from_checkout(name: str) -> ModuleType:
    """Import ``benchmarks.<name>`` from the checkout, and let child processes do so. Raises NoBaseline without one."""
    root = checkout()
    if root is None:
        raise NoBaseline(f"benchmarks.{name} is part of the repository, not of the package: run this inside a checkout")
    if str(root) not in sys.path:
        sys.path.insert(0, str(root))
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [str(root), os.environ.get("PYTHONPATH")]))
    return importlib.import_module(f"benchmarks.{name}")


def find(against: Path | None = None) -> Opponent:
    """Return `against` (a services folder, or a workspace root that holds one), or else our own baseline.

    Raises NoBaseline."""
    if against is not None:
        inner = against / "services"
        return Opponent((inner if inner.is_dir() else against).resolve(), YOURS)
    if root := checkout():
        return Opponent(root / IN_CHECKOUT, OURS)
    raise NoBaseline(
        f"the plain-Python baseline is part of the repository ({IN_CHECKOUT}), not of the installed package: "
        "run this inside a checkout, or pass a services directory with --against DIR"
    )
