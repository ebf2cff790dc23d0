"""The import overlay, which makes the names of v1.2's services import peercore's modules.

The importing code needs no change. A replaced service has two spellings, ``services.<name>`` and the bare ``<name>``.
Both give the same module object, ``peercore.services.<name>``.

Two services have no module of their own in v1.2, but are a part of ``peer_service``. On request, the overlay replaces
their names inside that module. ``replay_protection`` likewise replaces one method inside ``crypto``.

An import of ``services.rate_limiter`` is redirected in these steps:

1. `install` looks the service up in ``catalog.py``, and puts the finder first on ``sys.meta_path``.
2. ``finder.py`` responds to the import with peercore's module.
3. If the module is only patched, it is loaded as usual, and ``grafts.py`` then replaces names in it. Such a patch is
   a *graft*, and the patched module is its *host*. ``replay.py`` and ``replay_check.py`` implement one graft.
4. ``children.py`` and ``startup/sitecustomize.py`` repeat the installation in child interpreters.

A *stack* is the user's application with its own copy of v1.2's services. *Native* objects are peercore's replacements.

The overlay loads no C++ code until a service is imported. docs/internals/decisions/0003-overlay.md says why.
"""

from __future__ import annotations

import importlib
import importlib.util
import os
import sys
import threading
from types import ModuleType
from typing import Any, NamedTuple

from peercore.base.fork import reset_after_fork
from peercore.compat import NATIVE, check_compat, choose_for_process
from peercore.overlay.catalog import ALL, GRAFTS, PACKAGE, SERVICES, Graft, is_services_folder, spellings
from peercore.overlay.finder import OverlayFinder, Target
from peercore.overlay.grafts import are_native

__all__ = ["OverlayError", "install", "installed", "uninstall"]


class OverlayError(RuntimeError):
    """A service cannot be replaced, because its v1.2 module has already been imported."""


class _Before(NamedTuple):
    """What an import name referred to before the overlay replaced it. `_ABSENT` stands for nothing."""

    module: Any  # sys.modules entry
    attribute: Any  # attribute of the parent package
    submodules: dict[str, ModuleType]  # sys.modules entries of a replaced package


_ABSENT = object()
_finder = OverlayFinder()
_before: dict[str, _Before] = {}  # taken spelling -> what to restore
_lock = threading.RLock()


def install(*modules: str, bare: bool = True, force: bool = False, compat: str | None = None) -> None:
    """Make the names of v1.2's services import peercore's modules.

    If the call raises an error, no service is replaced. Repeating a call changes nothing. The function is thread-safe.

    Two services are replaced only if you name them, as in ``install("all", "message_queue", "peer_messaging")``. Both
    change v1.2's module ``peer_service``, which otherwise stays your own. ``message_queue`` replaces that module's
    in-memory queue. ``peer_messaging`` gives its ``PeerService`` a working ``send_message`` and ``broadcast_message``.
    The overlay replaces those names after ``peer_service`` has been imported. Objects that the module has created
    during its import are not replaced.

    ``replay_protection`` speeds up the two classes of v1.2's module ``crypto`` that remember nonces. It also applies to
    a module that is already imported, without `force`. It leaves a class that differs from v1.2's unchanged, and logs
    a warning.

    Parameters
    ----------
    *modules
        The names of the services to replace. ``"all"``, or no name at all, means every service except the two above.
    bare
        Also replace ``<name>`` without the prefix ``services.``. The overlay does so only if the ordinary import would
        find that name beside other v1.2 services, or would not find it at all. False releases the bare names that an
        earlier call has taken for these services.
    force
        Also replace v1.2 modules that are already imported. A name that another module has already taken, as with
        ``from services.rate_limiter import X``, still refers to the old object.
    compat
        With ``"v1.2"``, objects that are created later get v1.2's defaults, unless they are given their own ``compat``.
        ``"native"`` undoes that, and None leaves the setting as it is.

    Raises
    ------
    ValueError
        A service name or the value of `compat` is unknown.
    OverlayError
        A v1.2 module is already imported, and `force` is not set.
    """
    names = _checked(modules, (*SERVICES, *(name for name, graft in GRAFTS.items() if graft.automatic)))
    check_compat(compat)
    with _lock:
        # First do the checks and imports that can fail, so that an error leaves everything unchanged.
        wanted = _spellings(names, bare)
        grafts = _grafts(names, bare)
        targets = {name: _target(SERVICES[name]) for name in names if name in SERVICES}
        new = [spelling for spelling in wanted if spelling not in _before]
        imported = {spelling: old for spelling in new if (old := _v12_module(spelling)) is not None}
        # A repeated call does not check, and warn of, the same classes again.
        due = [each for each in grafts if force or not (each[1].automatic and each in _finder.grafts.wanted)]
        changed = {each: old for each in due if (old := _v12_host(*each)) is not None}
        too_late = imported | {host: old for (host, graft), old in changed.items() if not graft.automatic}
        if too_late and not force:
            raise OverlayError(_already_imported(too_late))
        natives = {spelling: importlib.import_module(targets[_name(spelling)].module) for spelling in imported}
        for host, graft in grafts:
            importlib.import_module(graft.module) if (host, graft) in changed else _target(graft.module)

        # Then record what `uninstall` must restore, and make the changes.
        _release([each for each in _spellings(names, True) if each not in wanted], _grafts(names, True) - grafts)
        for spelling in new:
            submodules = _take_submodules(spelling) if spelling in imported else {}
            _before[spelling] = _Before(imported.get(spelling, _ABSENT), _parent_attribute(spelling), submodules)
        _finder.targets = {**_finder.targets, **{spelling: targets[_name(spelling)] for spelling in new}}
        _finder.grafts.wanted |= grafts
        if _finder not in sys.meta_path:
            sys.meta_path.insert(0, _finder)
        for spelling, native in natives.items():
            _swap(spelling, native)
        for (host, graft), module in changed.items():
            _finder.grafts.apply(host, graft, module)
        if compat is not None:
            choose_for_process(compat)


def uninstall(*modules: str) -> None:
    """Undo `install`, so that the names of the services import what they did before.

    The function restores ``sys.modules``, ``sys.meta_path`` and the attributes of the package ``services``. It brings
    back the v1.2 modules that ``force=True`` has replaced, and the names that were replaced inside ``peer_service``
    and ``crypto``. Objects that you have taken from peercore's modules stay valid. When no service is left, the
    ``compat`` setting of `install` ends too.

    The function does nothing if nothing is installed. It is thread-safe.

    Parameters
    ----------
    *modules
        The names of the services to restore. ``"all"``, or no name at all, means every service.

    Raises
    ------
    ValueError
        A service name is unknown.
    """
    names = _checked(modules, (*SERVICES, *GRAFTS))
    with _lock:
        _release(_spellings(names, True), _grafts(names, True))


def installed() -> dict[str, tuple[str, ...]]:
    """Return a new dict from the name of each replaced service to the spellings that import peercore's module.

    For ``message_queue`` and ``peer_messaging``, the spellings are those of ``peer_service``. For
    ``replay_protection`` they are those of ``crypto``, unless it is imported and none of its classes was changed. A
    bare name that belongs to an unrelated module is not listed. The dict is empty if nothing is installed.
    """
    with _lock:
        active: dict[str, tuple[str, ...]] = {}
        for spelling, target in _finder.targets.items():
            if _resolves(spelling, target):
                active[_name(spelling)] = (*active.get(_name(spelling), ()), spelling)
        for name, graft in GRAFTS.items():
            found = tuple(spelling for spelling in spellings(graft.host, True) if _is_grafted(spelling, graft))
            if found:
                active[name] = found
        return active


def _checked(modules: tuple[str, ...], default: tuple[str, ...]) -> tuple[str, ...]:
    """Return the distinct service names, with `default` for "all" or for none. Raises ValueError for unknown ones."""
    unknown = [name for name in modules if name not in (*SERVICES, *GRAFTS, ALL)]
    if unknown:
        known = ", ".join(sorted((*SERVICES, *GRAFTS)))
        raise ValueError(f"no such service in peercore: {', '.join(map(repr, unknown))} (there is: {known})")
    named = [each for name in modules for each in (default if name == ALL else (name,))]
    return tuple(dict.fromkeys(named)) or default


def _spellings(names: tuple[str, ...], bare: bool) -> list[str]:
    return [spelling for name in names if name in SERVICES for spelling in spellings(name, bare)]


def _grafts(names: tuple[str, ...], bare: bool) -> set[tuple[str, Graft]]:
    """Return the grafts among `names`, each with every spelling of its host."""
    return {(host, GRAFTS[name]) for name in names if name in GRAFTS for host in spellings(GRAFTS[name].host, bare)}


def _name(spelling: str) -> str:
    return spelling.rpartition(".")[2]


def _target(module: str) -> Target:
    """Locate one of peercore's modules without importing it. Raises ModuleNotFoundError."""
    spec = importlib.util.find_spec(module)
    if spec is None:
        raise ModuleNotFoundError(f"No module named {module!r}", name=module)
    return Target(module, spec)


def _v12_module(spelling: str) -> ModuleType | None:
    """Return the imported module that `spelling` stands for, if it is one of v1.2."""
    module = sys.modules.get(spelling)
    if module is None or module is sys.modules.get(SERVICES[_name(spelling)]):
        return None
    return module if _is_of_v12(spelling, module) else None


def _v12_host(spelling: str, graft: Graft) -> ModuleType | None:
    """Return the v1.2 module that is imported as `spelling`, if the graft is not yet fully applied to it."""
    module = sys.modules.get(spelling)
    return module if module and not all(are_native(module, graft)) and _is_of_v12(spelling, module) else None


def _is_of_v12(spelling: str, module: ModuleType) -> bool:
    """Return whether a module is v1.2's: imported from ``services``, or located next to other v1.2 services."""
    if "." in spelling:
        return True
    file = getattr(module, "__file__", None)
    folder = os.path.dirname(os.path.abspath(str(file)))
    if "__path__" in vars(module):
        folder = os.path.dirname(folder)
    return bool(file) and is_services_folder(folder, spelling)


def _take_submodules(spelling: str) -> dict[str, ModuleType]:
    """Remove the modules inside a package from ``sys.modules``, and return them."""
    return {name: sys.modules.pop(name) for name in list(sys.modules) if name.startswith(f"{spelling}.")}


def _already_imported(imported: dict[str, ModuleType]) -> str:
    found = "; ".join(f"{name} from {getattr(old, '__file__', None) or 'no file'}" for name, old in imported.items())
    return (
        f"already imported: {found}. Call peercore.install() before the first import of a service, "
        "or pass force=True to replace the imported module"
    )


def _parent_attribute(spelling: str) -> Any:
    parent = sys.modules.get(PACKAGE) if "." in spelling else None
    return _ABSENT if parent is None else vars(parent).get(_name(spelling), _ABSENT)


def _swap(spelling: str, native: ModuleType) -> None:
    """Replace an imported module, both in ``sys.modules`` and as an attribute of its package."""
    old = sys.modules[spelling]
    sys.modules[spelling] = native
    if _parent_attribute(spelling) is old:
        setattr(sys.modules[PACKAGE], _name(spelling), native)


def _release(released: list[str], grafts: set[tuple[str, Graft]]) -> None:
    """Undo the given replacements and grafts. Remove the finder if none are left."""
    taken = [spelling for spelling in released if spelling in _before]
    _finder.targets = {spelling: target for spelling, target in _finder.targets.items() if spelling not in taken}
    for spelling in taken:
        _restore(spelling, _before.pop(spelling))
    _finder.grafts.wanted -= grafts
    for host, graft in grafts:
        _finder.grafts.restore(host, graft)
    if not _finder.targets and not _finder.grafts.wanted and _finder in sys.meta_path:
        sys.meta_path.remove(_finder)
        if _finder.made_parent(sys.modules.get(PACKAGE)):
            del sys.modules[PACKAGE]
        choose_for_process(NATIVE)


def _restore(spelling: str, before: _Before) -> None:
    native = sys.modules.get(SERVICES[_name(spelling)], _ABSENT)
    # Whatever other code has put there since is not ours to remove.
    if sys.modules.get(spelling) is native:
        _take_submodules(spelling)
        sys.modules.update(before.submodules)
        if before.module is _ABSENT:
            del sys.modules[spelling]
        else:
            sys.modules[spelling] = before.module
    if _parent_attribute(spelling) is native and native is not _ABSENT:
        if before.attribute is _ABSENT:
            delattr(sys.modules[PACKAGE], _name(spelling))
        else:
            setattr(sys.modules[PACKAGE], _name(spelling), before.attribute)


def _resolves(spelling: str, target: Target) -> bool:
    """Return whether importing `spelling` now would give peercore's module."""
    present = sys.modules.get(spelling)
    if present is not None:
        return present is sys.modules.get(target.module)
    return "." in spelling or _finder.takes_bare(spelling)


def _is_grafted(spelling: str, graft: Graft) -> bool:
    """Return whether the graft is applied to the module `spelling`, or will be when that is imported."""
    if (spelling, graft) not in _finder.grafts.wanted:
        return False
    module = sys.modules.get(spelling)
    if module is None:
        return "." in spelling or _finder.finds_host(spelling)
    native = are_native(module, graft)
    return any(native) and (graft.automatic or all(native))


def _renew_locks(finder: OverlayFinder) -> None:
    # A thread of the parent may have held the lock at the fork; that thread does not exist in the child.
    global _lock
    _lock = threading.RLock()
    finder.grafts.lock = threading.Lock()


reset_after_fork(_finder, _renew_locks)
