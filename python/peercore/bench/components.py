"""Selects the components to benchmark, and runs each in a new process.

A missing library or server must not abort a long run, so it only produces a skipped row. If the opponent's module
cannot be loaded, peercore stands in for it (`ALONE`), and only peercore's time is reported.
"""

from __future__ import annotations

import asyncio
import importlib
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from pathlib import Path

from peercore.bench import baseline, environment, fresh_process, nginx
from peercore.bench.baseline import ALONE, NoBaseline, Opponent
from peercore.bench.harness import Bench
from peercore.bench.queue_disk import Disk, on_disk
from peercore.bench.report import Report, Result, Row, Section
from peercore.bench.rounds import nothing_logged
from peercore.bench.scale import Scale

SERVICES = (
    "rate_limiter",
    "persistent_offline_queue",
    "distributed_registry",
    "connection_pool",
    "message_router",
    "multi_hop_router",
)
"""Components of which a v1.2 services folder has a module."""
_ONLY_IN_CHECKOUT = (
    *("dispatch", "webhooks", "methods", "replay_protection", "onion", "topics", "groups", "dht", "bandwidth"),
    *("agents", "mesh", "gateway", "spaces", "tasks"),
)
COMPONENTS = (*SERVICES, "node", "cbor", *_ONLY_IN_CHECKOUT)
_MISSING = (ModuleNotFoundError, FileNotFoundError, NoBaseline)  # a library, a program, or a module of the other side
_NEEDS_CHECKOUT = "needs a checkout of peercore: run the command there"
Announce = Callable[[str], object]


def run(
    wanted: Mapping[str, Sequence[str]], against: Path | None, folder: Path | None, scale: Scale, announce: Announce
) -> Report:
    """Measure components, each in a new process. A part that lacks something gives a row that says so.

    Parameters
    ----------
    wanted
        Component -> names of its parts, or none for all. Empty: every component that there is another side for.
    against
        A services folder in place of our baseline. Without either, the rows have only peercore's times.
    folder
        Where the queue files go.
    announce
        Called with the name of each part before it runs.

    Raises
    ------
    NoBaseline, NotADisk, ResultsDiffer
    """
    services = baseline.find(against) if against or baseline.checkout() else ALONE
    names = chosen(wanted, services)
    compared_with = services.folder if against else ALONE.name if services == ALONE else baseline.IN_CHECKOUT
    about = environment.describe(str(compared_with))
    if "connection_pool" in names:
        about["nginx"] = nginx.version()
    with ExitStack() as stack:
        disk = None
        if {"persistent_offline_queue", "webhooks", "methods"} & set(names):
            disk = stack.enter_context(on_disk(folder, memory_allowed=scale.quick))
            about["disk"] = disk.as_dict()
        works = [partial(_section, name, wanted.get(name, ()), services, scale, disk) for name in names]
        sections = [fresh_process.call(work, announce) for work in works]
    return Report(scale.quick, about, sections)


def chosen(wanted: Collection[str], services: Opponent) -> list[str]:
    """Return the `wanted` components in order, or else all that `services` has a module of. Raises NoBaseline."""
    for name in wanted:  # fail now, before any time is spent on measuring
        if name in SERVICES:
            services.file(name)
        elif name in _ONLY_IN_CHECKOUT:
            baseline.from_checkout(name)
    if wanted:
        return [name for name in COMPONENTS if name in wanted]
    if services.name == baseline.OURS:
        return list(COMPONENTS)
    found = [name for name in SERVICES if (services.folder / f"{name}.py").is_file()]
    if not found:
        raise NoBaseline(f"no {' and no '.join(f'{name}.py' for name in SERVICES)} in {services.folder}")
    return found


def _section(
    name: str, parts: Sequence[str], services: Opponent, scale: Scale, disk: Disk | None, announce: Announce
) -> Section:
    """Run the parts of one component, in the child process."""
    results: list[Result] = []
    lack = _lack_of(services, name)
    services = ALONE if lack else services
    with closing(asyncio.new_event_loop()) as loop, nothing_logged(), ExitStack() as stack:
        stack.callback(lambda: loop.run_until_complete(loop.shutdown_default_executor()))
        try:
            if services != ALONE and baseline.checkout():
                module = baseline.from_checkout(f"{name}.parts")  # which include the package's
            else:
                module = importlib.import_module(f"peercore.bench.{name}")
            bench: Bench = module.BENCH(services, scale, loop, disk)
            stack.enter_context(bench.running())
        except _MISSING as error:
            return Section(name, 0, [_skipped(part, error) for part in parts or ["all rows"]])
        for part in parts or module.PARTS:
            announce(f"{name}: {part}")
            try:
                if part not in module.PARTS:
                    raise lack if lack and baseline.checkout() else NoBaseline(_NEEDS_CHECKOUT)
                results += module.PARTS[part](bench)[: 1 if scale.short else None]
            except _MISSING as error:
                results.append(_skipped(part, error))
    return Section(name, bench.rounds, [_without_stand_in(result, lack) for result in results])


def _lack_of(services: Opponent, name: str) -> NoBaseline | None:
    """Return why the other side's module of a service cannot be loaded, or None."""
    try:
        if name in SERVICES:
            services.load(name)
    except NoBaseline as error:
        return error
    return None


def _without_stand_in(result: Result, lack: NoBaseline | None) -> Result:
    """Keep only our own time of a row in which peercore took both sides."""
    if not isinstance(result, Row) or result.opponent != ALONE.name:
        return result
    note = result.note if result.absent else f"not compared, {_reason(lack)}" if lack else ""
    return replace(result, opponent="", theirs=None, ratio=None, note=note)


def _skipped(name: str, error: Exception) -> Row:
    return Row(name, "", absent="not installed", note=_reason(error))


def _reason(error: Exception) -> str:
    """Name what is missing, and the command that installs it if we know one."""
    cause = error.__cause__ or error
    if not isinstance(cause, ModuleNotFoundError) or not cause.name:
        return str(error)
    package = cause.name.partition(".")[0]
    if package in environment.PACKAGES:
        return f"needs {package}: pip install {package}"
    # Another module may have a different name on PyPI, or be part of the user's application.
    imported_by_benchmark = cause is error
    if imported_by_benchmark:
        return f"needs {package}: pip install 'peercore[bench]'"
    return f"needs {cause.name}"
