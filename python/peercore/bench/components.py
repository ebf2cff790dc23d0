"""Every component that has a benchmark, and one run over some of them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from peercore.bench import (
    baseline,
    cbor,
    connection_pool,
    distributed_registry,
    environment,
    fresh_process,
    message_router,
    multi_hop_router,
    nginx,
    node,
    onion,
    persistent_offline_queue,
    rate_limiter,
)
from peercore.bench.baseline import NoBaseline, Opponent
from peercore.bench.queue_disk import Disk, on_disk
from peercore.bench.report import Report, Result, Section
from peercore.bench.scale import FULL, QUICK, Scale

COMPONENTS: dict[str, Sequence[str]] = {
    rate_limiter.COMPONENT: tuple(rate_limiter.PARTS),
    persistent_offline_queue.COMPONENT: tuple(persistent_offline_queue.PARTS),
    distributed_registry.COMPONENT: tuple(distributed_registry.PARTS),
    connection_pool.COMPONENT: tuple(connection_pool.PARTS),
    message_router.COMPONENT: tuple(message_router.PARTS),
    multi_hop_router.COMPONENT: tuple(multi_hop_router.PARTS),
    node.COMPONENT: tuple(node.PARTS),
    cbor.COMPONENT: cbor.PARTS,
    onion.COMPONENT: onion.PARTS,
}
"""Component -> names of the parts of its benchmark."""
_AGAINST_SERVICE: dict[str, Callable[..., Sequence[Result]]] = {
    module.COMPONENT: module.measure
    for module in (rate_limiter, distributed_registry, connection_pool, message_router, multi_hop_router, node)
}
_WITHOUT_SERVICE: dict[str, Callable[..., Sequence[Result]]] = {
    cbor.COMPONENT: cbor.measure,
    onion.COMPONENT: onion.measure,
}


@dataclass(frozen=True)
class Listener:
    """Who is told how far a run is: `start` hears the number of parts, `announce` the name of each, `done` its end."""

    start: Callable[[int], object]
    announce: Callable[[str], object]
    done: Callable[[], object]


def run(wanted: Sequence[str], against: Path | None, folder: Path | None, quick: bool, listener: Listener) -> Report:
    """Measure the components that are `wanted`, or else all that there is another side for: each in a new process.

    against: services folder in place of our baseline. folder: where the queue files go, on a disk.
    Raises NoBaseline, NotADisk, and ResultsDiffer when two sides do not do the same work.
    """
    scale = QUICK if quick else FULL
    opponent = baseline.find(against)
    names = chosen(wanted, opponent)
    about = environment.describe(str(opponent.folder if against else baseline.IN_CHECKOUT))
    if connection_pool.COMPONENT in names:
        about["nginx"] = nginx.version()
    with ExitStack() as stack:
        disk = None
        if persistent_offline_queue.COMPONENT in names:
            disk = stack.enter_context(on_disk(folder, memory_allowed=quick))
            about["disk"] = disk.as_dict()
        listener.start(sum(len(COMPONENTS[name]) for name in names))
        works = [partial(_section, name, opponent, scale, disk) for name in names]
        sections = [fresh_process.call(work, listener.announce, listener.done) for work in works]
    return Report(quick, about, sections)


def _section(
    name: str,
    opponent: Opponent,
    scale: Scale,
    disk: Disk | None,
    announce: Callable[[str], object],
    done: Callable[[], object],
) -> Section:
    if name == persistent_offline_queue.COMPONENT:
        assert disk is not None
        results = persistent_offline_queue.measure(opponent, scale, disk, announce, done)
        return Section(name, scale.queue_rounds, results)
    if name in _WITHOUT_SERVICE:
        return Section(name, scale.rounds, _WITHOUT_SERVICE[name](scale, announce, done))
    rounds = scale.pool_rounds if name == connection_pool.COMPONENT else scale.rounds
    return Section(name, rounds, _AGAINST_SERVICE[name](opponent, scale, announce, done))


def chosen(wanted: Sequence[str], opponent: Opponent) -> list[str]:
    """Return each that is `wanted` once, or else all that the opponent has a file of: NoBaseline when that is none.

    What v1.2 has no file of, and is compared with packages, comes with our own baseline."""
    if wanted:
        return [name for name in COMPONENTS if name in wanted]
    new = [node.COMPONENT, cbor.COMPONENT, onion.COMPONENT]
    services = [name for name in COMPONENTS if name not in new]
    found = [name for name in services if (opponent.folder / f"{name}.py").is_file()]
    if not found:
        raise NoBaseline(f"no {' and no '.join(f'{name}.py' for name in services)} in {opponent.folder}")
    return [*found, *new] if opponent.name == baseline.OURS else found
