"""``python -m peercore doctor``: checks the installation, and whether an application is compatible with peercore.

`examine` builds the report as a dict, and `show` prints it. The application is never imported. If its path is given,
`usage` analyzes its source code. The command must also diagnose a broken installation, so whatever needs the native
core is imported late.
"""

from __future__ import annotations

import importlib
import json
import os
import pkgutil
import platform
import re
import sys
from collections.abc import Iterable, Iterator
from importlib.metadata import PackageNotFoundError
from importlib.metadata import version as distribution_version
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table
from rich.text import Text

import peercore
from peercore import services
from peercore.base.logs import printable
from peercore.cli import sqlite_copies, usage
from peercore.cli.queue_view import console as stdout_console
from peercore.overlay import catalog

_OPTIONAL = ("starlette", "fastapi", "uvicorn", "typer", "rich")
_DENIALS = {
    "^link to ": "cannot connect to ",
    "^links between nodes$": "links between nodes do not work",
    "^native paths$": "some native paths are not active",
    "^stack found$": "no application found",
    " fits$": " is not compatible",
    " (import|load)s$": r" does not \1",
}
"""Substitutions that negate the name of a failed check. The name of every check must match one of the patterns."""
_SUGGESTION = (
    "v1.2's PeerService.send_message and broadcast_message have a bug that prevents sending. Unless you have fixed "
    'it, enable peer_messaging: run --module all --module peer_messaging, or install("all", "peer_messaging")'
)


def examine(
    path: Path | None = None, nodes: Iterable[str] = (), key_file: Path | None = None, network_key: Path | None = None
) -> dict[str, Any]:
    """Return the report as plain data, ready for JSON. nodes: addresses to visit, as the identity in `key_file`.

    Keys: ``python`` and ``packages`` (versions), ``build`` (from the compiled core), ``experimental`` (what to call an
    experimental build, else None), ``native_paths`` (name -> bool), ``overlay`` (see `_overlay`), ``links`` (address ->
    what `link_check.visit` finds of that node's), ``checks`` (list of ``name``, ``ok``, ``detail``), ``warnings`` (list
    of str, no failures), ``test_warnings`` (those about test files, which ``warnings`` sums up in its last entry),
    ``suggestions`` (list of str), ``ok`` (bool, all checks) and ``verdict`` (one sentence).
    """
    # Check every module in `peercore.services`, and every module that the overlay needs.
    modules = {found.name: f"{services.__name__}.{found.name}" for found in pkgutil.iter_modules(services.__path__)}
    modules |= catalog.SERVICES | {name: graft.module for name, graft in catalog.GRAFTS.items()}
    imports = [_import_check(name, module) for name, module in modules.items()]
    own_link = _link_check()
    visits, links = _visits(nodes, key_file, network_key)
    build, native_paths, checks = _native()  # after the others: a path is active once a service uses it
    checks += [*imports, own_link, *visits]
    overlay = _overlay(path)
    loads = all(check["ok"] for check in (checks[0], *imports))
    fits, warnings = _fits(path, overlay["folder"]) if loads else ([], [])
    checks += fits
    test_warnings = [text.removeprefix(usage.IN_TESTS) for text in warnings if text.startswith(usage.IN_TESTS)]
    warnings = [text for text in warnings if not text.startswith(usage.IN_TESTS)]
    if count := len(test_warnings):
        counted = "1 warning is" if count == 1 else f"{count} warnings are"
        warnings.append(f"{counted} only about test files: see test_warnings in the --json output")
    return {
        "peercore": build.get("version"),
        "python": {
            "version": platform.python_version(),
            "implementation": platform.python_implementation(),
            "executable": sys.executable,
            "platform": platform.platform(),
        },
        "build": build,
        "experimental": _experimental() if build else None,
        "native_paths": native_paths,
        "packages": {name: _version(name) for name in _OPTIONAL},
        "overlay": overlay,
        "links": links,
        "checks": checks,
        "warnings": sqlite_copies.warnings(build) + warnings,
        "test_warnings": test_warnings,
        "suggestions": [_SUGGESTION] if "peer_service" in overlay["kept"] else [],
        "ok": all(check["ok"] for check in checks),
        "verdict": _verdict(path, checks, warnings),
    }


def as_json(report: dict[str, Any]) -> str:
    """Return the report as indented JSON text."""
    return json.dumps(report, indent=2)


def show(report: dict[str, Any], console: Console | None = None, verbose: bool = False) -> None:
    """Print what needs action, the nodes that were visited, and the verdict. verbose: print the whole report."""
    console = console or stdout_console()
    checks = report["checks"]
    if verbose:
        console.print(_table("peercore", _version_rows(report)))
        console.print(_table("overlay", _overlay_rows(report["overlay"])))
    else:
        console.print(Text("\n".join(map(printable, _summary(report)))), soft_wrap=True)
        checks = [check for check in checks if not check["ok"] or check["name"].startswith("link to ")]
    for address, links in report["links"].items():
        console.print(_table(f"links of {address}", _link_rows(links)))
    rows = [(_finding(check), f"{'ok' if check['ok'] else 'FAILED'}: {check['detail']}") for check in checks]
    rows += [("warning", text) for text in report["warnings"]]
    rows += [("suggestion", text) for text in report["suggestions"]]
    if rows:
        console.print(_table("checks", rows))
    console.print(Text(f"Verdict: {printable(report['verdict'])}"), soft_wrap=True)


def services_folder(path: Path | None) -> str | None:
    """Return the services folder of a v1.2 stack: ``path/services``, `path` or one further down, else None.

    Without a path, the first one that is reached from here or through the import path.
    """
    here = os.getcwd()
    for root in [here, *sys.path] if path is None else [str(path)]:
        for folder in (os.path.join(root, catalog.PACKAGE), root):
            if _holds_services(folder):
                return os.path.abspath(folder)
    below = () if path is None else usage.folders(path)
    return next((os.path.abspath(folder) for folder, _ in below if _holds_services(folder)), None)


def _verdict(path: Path | None, checks: list[dict[str, Any]], warnings: list[str]) -> str:
    if failed := [_finding(check) for check in checks if not check["ok"]]:
        return f"FAILED: {'; '.join(failed)}."
    if path is None:
        return "the installation works. No application was checked; to check one, run `peercore doctor PATH/TO/APP`."
    if unchecked := sum(usage.NOT_READ in text or text.startswith(usage.CANNOT_TELL) for text in warnings):
        return f"no incompatibilities found, but some code could not be checked; see {unchecked} of the warnings."
    return "the application is compatible" + ("; review the warnings before you migrate." if warnings else ".")


def _finding(check: dict[str, Any]) -> str:
    """Return a check's outcome for display. Its name stays unchanged in the JSON report, which programs read."""
    name: str = check["name"]
    if check["ok"]:
        return re.sub(" fits$", " is compatible", name)
    return next(re.sub(claim, denial, name) for claim, denial in _DENIALS.items() if re.search(claim, name))


def _holds_services(folder: str) -> bool:
    # One v1.2 file is enough in a folder of the right name; elsewhere it takes a second one beside it.
    found = catalog.modules_in(folder)
    return len(found) > (0 if os.path.basename(folder) == catalog.PACKAGE else 1)


def _overlay(path: Path | None) -> dict[str, Any]:
    """Describe what the overlay would replace in the application at `path`.

    ``folder`` is its services directory, or None. ``replaced`` lists the replaced modules, and ``kept`` maps the others
    to their files. ``on_request`` lists the grafts that must be selected by name, and ``automatic`` those that ``all``
    includes. An entry's ``spellings`` are the import names under which it is replaced.
    """
    folder = services_folder(path)
    found = catalog.modules_in(folder) if folder else {}
    replaced = [
        {"name": name, "file": found.get(name), "module": module, "spellings": _spellings(folder, name)}
        for name, module in catalog.SERVICES.items()
    ]
    grafts: dict[str, list[dict[str, Any]]] = {"on_request": [], "automatic": []}
    for name, graft in catalog.GRAFTS.items():
        file = os.path.join(folder or "", f"{graft.host}.py")
        grafts["automatic" if graft.automatic else "on_request"].append(
            {
                "name": name,
                "file": found.get(graft.host, file if folder and os.path.isfile(file) else None),
                "module": graft.module,
                "spellings": _spellings(folder, graft.host),
                "names": [f"{owner}.{each}" for owner in graft.owners for each in graft.names] or list(graft.names),
            }
        )
    kept = {name: file for name, file in found.items() if name not in catalog.SERVICES}
    report = {"folder": folder, "replaced": replaced, **grafts, "kept": kept}
    return {**report, "installed": peercore.installed()}


def _fits(path: Path | None, folder: str | None) -> tuple[list[dict[str, Any]], list[str]]:
    """Check that the native services have all that the application at `path` uses. Return checks and warnings.

    An incompatible graft is only a warning, because it is installed only on request.
    """
    if path is None:
        return [], []
    if folder is None:
        names = ", ".join(f"{name}.py" for name in ("api_server", "peer_service", "rate_limiter"))
        return [_check("stack found", False, f"no v1.2 services ({names}, …) in or below {path}")], []
    own = catalog.modules_in(folder)
    found, warnings = usage.examine(Path(os.path.abspath(path)), own)  # without .., as in `own`
    checks = []
    for name, fit in found.items():
        detail = f"uses: {fit.places}, all supported" if fit.places else "not used"
        if fit.doubtful or fit.nowhere:
            detail = f"uses: {fit.places}, all supported except as noted in the warnings"
        if fit.private:
            detail += f"; private attributes: {', '.join(fit.private)}"
        if fit.places and (catalog.GRAFTS[name].host if name in catalog.GRAFTS else name) not in own:
            detail += "; the v1.2 source file is missing, so other private attributes were not checked"
        if fit.missing:
            detail = "peercore's module has no " + ", ".join(map(str, fit.missing))
        if fit.missing and name in catalog.GRAFTS:
            text = f"the optional {name} replacement is not compatible: peercore's module has no "
            warnings += usage.warnings_at(text + "{}", [(use.file, str(use)) for use in fit.missing])
        else:
            checks.append(_check(f"{name} fits", not fit.missing, detail))
    return checks, warnings


def _spellings(folder: str | None, name: str) -> list[str]:
    bare = folder is None or name not in catalog.modules_in(folder) or catalog.is_services_folder(folder, name)
    return list(catalog.spellings(name, bare))


def _native() -> tuple[dict[str, Any], dict[str, bool], list[dict[str, Any]]]:
    """Return the core's build information, whether each native fast path is active, and the checks of both."""
    try:
        core: Any = importlib.import_module("peercore._core")
    except ImportError as error:
        return {}, {}, [_check("native core loads", False, str(error))]
    paths = dict(core.native_paths())
    idle = sorted(name for name, active in paths.items() if not active)
    detail = f"not active: {', '.join(idle)}" if idle else f"{len(paths)} active"
    checks = [_check("native core loads", True, str(core.__file__)), _check("native paths", not idle, detail)]
    return dict(core.build_info()), paths, checks


def _experimental() -> str | None:
    from peercore.base.platform.machine import EXPERIMENTAL  # it needs the core, and doctor also runs without one

    return EXPERIMENTAL


def _import_check(name: str, module: str) -> dict[str, Any]:
    try:
        imported = importlib.import_module(module)
    except ImportError as error:
        return _check(f"{name} imports", False, str(error))
    return _check(f"{name} imports", True, str(imported.__file__))


def _link_check() -> dict[str, Any]:
    try:
        from peercore.cli.link_check import try_link  # needs the native core

        return _check("links between nodes", True, try_link())
    except Exception as error:  # any failure belongs in the report
        return _check("links between nodes", False, str(error) or type(error).__name__)


def _visits(
    nodes: Iterable[str], key_file: Path | None, network_key: Path | None
) -> tuple[list[dict[str, Any]], dict[str, Any]]:
    """Return a check for each node, and the links of those that were reached."""
    checks = []
    links = {}
    for address in nodes:
        # This hides a broker's password without `base.url`, which needs the native core.
        shown = re.sub(r"(?s)://.*@", "://", address)
        try:
            from peercore.cli.link_check import visit  # needs the native core
            from peercore.cli.node_options import network_key_in

            identity = peercore.Identity.load(key_file) if key_file else peercore.Identity.create()
            detail, links[shown] = visit(address, identity, network_key_in(network_key))
            checks.append(_check(f"link to {shown}", True, detail))
        except Exception as error:
            checks.append(_check(f"link to {shown}", False, str(error) or type(error).__name__))
    return checks, links


def _check(name: str, ok: bool, detail: str) -> dict[str, Any]:
    return {"name": name, "ok": ok, "detail": detail}


def _version(name: str) -> str | None:
    try:
        return distribution_version(name)
    except PackageNotFoundError:
        return None


def _summary(report: dict[str, Any]) -> Iterator[str]:
    overlay = report["overlay"]
    checks = report["checks"]
    yield f"peercore {report['peercore'] or 'without its core'} on Python {report['python']['version']}."
    if report["experimental"]:
        yield f"This is {report['experimental']}."
    if replaced := [service["name"] for service in overlay["replaced"] if service["file"]]:
        yield f"In {overlay['folder']}, it replaces {', '.join(replaced)}."
    yield f"{sum(check['ok'] for check in checks)} of {len(checks)} checks passed. Use --verbose for the full report."


def _version_rows(report: dict[str, Any]) -> list[tuple[str, ...]]:
    python = report["python"]
    build = report["build"]
    rows: list[tuple[str, ...]] = [
        ("peercore", report["peercore"] or "not available"),
        ("Python", f"{python['implementation']} {python['version']}, {python['executable']}"),
        ("platform", python["platform"]),
    ]
    if report["experimental"]:
        rows.append(("status", report["experimental"]))
    labels = {"compiler": "compiler", "build_type": "build", "cxx_standard": "C++", "pybind11": "pybind11"}
    rows += [(label, str(build[key])) for key, label in labels.items() if key in build]
    rows.append(("linked libraries", *map(str, build.get("libraries") or ["none"])))
    rows.append(("native paths", *(f"{name}: {_yes(on)}" for name, on in report["native_paths"].items())))
    rows += [(name, version or "not installed") for name, version in report["packages"].items()]
    return rows


def _overlay_rows(overlay: dict[str, Any]) -> list[tuple[str, ...]]:
    folder = overlay["folder"] or "none found; peercore's services can still be imported after install()"
    rows: list[tuple[str, ...]] = [("services directory", folder)]
    for service in (*overlay["replaced"], *overlay["automatic"], *overlay["on_request"]):
        title = "replaces"
        names = " and ".join(service["spellings"])
        if "names" in service:
            names = f"{', '.join(service['names'])} in {names}"
        if service in overlay["on_request"]:
            title = "opt-in"
        rows.append((f"{title} {service['name']}", names, f"{service['file'] or 'no file'} -> {service['module']}"))
    rows += [(f"keeps {name}", file) for name, file in overlay["kept"].items()]
    return rows


def _link_rows(links: dict[str, float | None] | None) -> list[tuple[str, str]]:
    if links is None:
        return [("not shown", "the node shows its status only to allowed peers: pass --identity")]
    rows = [("not measured" if took is None else f"{1e3 * took:.2f} ms", to) for to, took in links.items()]
    return rows or [("none", "apart from this check's connection")]


def _table(title: str, rows: Iterable[tuple[str, ...]]) -> Table:
    """Return a table whose rows are a name and the lines of its value. The text is untrusted, so it is escaped."""
    table = Table(title=Text(printable(title), "italic"), show_header=False, title_justify="left")
    table.add_column(style="bold", no_wrap=True)
    table.add_column(overflow="fold")
    for name, *lines in rows:
        table.add_row(Text(printable(name)), Text("\n".join(map(printable, lines))))
    return table


def _yes(active: bool) -> str:
    return "active" if active else "not active"
