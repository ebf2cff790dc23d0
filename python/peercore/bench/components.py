"""The components that have a benchmark, and one run over some of them."""

from __future__ import annotations

import asyncio
import importlib
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

from peercore.bench import baseline, environment, fresh_process, nginx
from peercore.bench.baseline import NoBaseline, Opponent
from peercore.bench.harness import Bench
from peercore.bench.queue_disk import Disk, on_disk
from peercore.bench.report import Report, Result, Section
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
    *("methods", "replay_protection", "onion", "topics", "groups", "dht", "bandwidth"),
    *("agents", "mesh", "gateway", "spaces", "tasks"),
)
COMPONENTS = (*SERVICES, "node", "cbor", *_ONLY_IN_CHECKOUT)
Announce = Callable[[str], object]


def run(
    wanted: Mapping[str, Sequence[str]], against: Path | None, folder: Path | None, scale: Scale, announce: Announce
) -> Report:
    """Measure components, each in a new process.

    Parameters
    ----------
    wanted
        Component -> names of its parts, or none for all. Empty: every component that there is another side for.
    against
        A services folder in place of our baseline.
    folder
        Where the queue files go.
    announce
        Called with the name of each part before it runs.

    Raises
    ------
    NoBaseline, NotADisk, ResultsDiffer
    """
    services = baseline.find(against)
    names = chosen(wanted, services)
    about = environment.describe(str(services.folder if against else baseline.IN_CHECKOUT))
    if "connection_pool" in names:
        about["nginx"] = nginx.version()
    with ExitStack() as stack:
        disk = None
        if "persistent_offline_queue" in names or "methods" in names:
            disk = stack.enter_context(on_disk(folder, memory_allowed=scale.quick))
            about["disk"] = disk.as_dict()
        works = [partial(_section, name, wanted.get(name, ()), services, scale, disk) for name in names]
        sections = [fresh_process.call(work, announce) for work in works]
    return Report(scale.quick, about, sections)


def chosen(wanted: Collection[str], services: Opponent) -> list[str]:
    """Return the `wanted` components in order, or else all that `services` has a module of. Raises NoBaseline."""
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
    in_checkout = name in _ONLY_IN_CHECKOUT or baseline.checkout()  # a checkout's parts include the package's
    module = (
        baseline.from_checkout(f"{name}.parts") if in_checkout else importlib.import_module(f"peercore.bench.{name}")
    )
    results: list[Result] = []
    with closing(asyncio.new_event_loop()) as loop, nothing_logged():
        bench: Bench = module.BENCH(services, scale, loop, disk)
        with bench.running():
            for part in parts or module.PARTS:
                announce(f"{name}: {part}")
                results += module.PARTS[part](bench)
        loop.run_until_complete(loop.shutdown_default_executor())
    return Section(name, bench.rounds, results)
