"""Every component that has a benchmark, and one run over some of them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from peercore.bench import (
    baseline,
    cbor,
    connection_pool,
    distributed_registry,
    environment,
    message_router,
    multi_hop_router,
    nginx,
    node,
    onion,
    persistent_offline_queue,
    rate_limiter,
)
from peercore.bench.baseline import NoBaseline, Opponent
from peercore.bench.queue_disk import on_disk
from peercore.bench.report import Report, Result, Section
from peercore.bench.scale import FULL, QUICK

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


@dataclass(frozen=True)
class Listener:
    """Who is told how far a run is: `start` hears the number of parts, `announce` the name of each, `done` its end."""

    start: Callable[[int], object]
    announce: Callable[[str], object]
    done: Callable[[], object]


def run(wanted: Sequence[str], against: Path | None, folder: Path | None, quick: bool, listener: Listener) -> Report:
    """Measure the components that are `wanted`, or else all that there is another side for.

    against: services folder in place of our baseline. folder: where the queue files go, on a disk.
    Raises NoBaseline, NotADisk, and ResultsDiffer when two sides do not do the same work.
    """
    scale = QUICK if quick else FULL
    opponent = baseline.find(against)
    names = chosen(wanted, opponent)
    about = environment.describe(str(opponent.folder if against else baseline.IN_CHECKOUT))
    results: Sequence[Result]
    sections = []
    with ExitStack() as stack:
        if persistent_offline_queue.COMPONENT in names:
            disk = stack.enter_context(on_disk(folder, memory_allowed=quick))
            about["disk"] = disk.as_dict()
        listener.start(sum(len(COMPONENTS[name]) for name in names))
        if rate_limiter.COMPONENT in names:
            results = rate_limiter.measure(opponent, scale, listener.announce, listener.done)
            sections.append(Section(rate_limiter.COMPONENT, scale.rounds, results))
        if persistent_offline_queue.COMPONENT in names:
            results = persistent_offline_queue.measure(opponent, scale, disk, listener.announce, listener.done)
            sections.append(Section(persistent_offline_queue.COMPONENT, scale.queue_rounds, results))
        if distributed_registry.COMPONENT in names:
            results = distributed_registry.measure(opponent, scale, listener.announce, listener.done)
            sections.append(Section(distributed_registry.COMPONENT, scale.rounds, results))
        if connection_pool.COMPONENT in names:
            about["nginx"] = nginx.version()
            results = connection_pool.measure(opponent, scale, listener.announce, listener.done)
            sections.append(Section(connection_pool.COMPONENT, scale.pool_rounds, results))
        if message_router.COMPONENT in names:
            results = message_router.measure(opponent, scale, listener.announce, listener.done)
            sections.append(Section(message_router.COMPONENT, scale.rounds, results))
        if multi_hop_router.COMPONENT in names:
            results = multi_hop_router.measure(opponent, scale, listener.announce, listener.done)
            sections.append(Section(multi_hop_router.COMPONENT, scale.rounds, results))
        if node.COMPONENT in names:
            results = node.measure(opponent, scale, listener.announce, listener.done)
            sections.append(Section(node.COMPONENT, scale.rounds, results))
        if cbor.COMPONENT in names:
            results = cbor.measure(scale, listener.announce, listener.done)
            sections.append(Section(cbor.COMPONENT, scale.rounds, results))
        if onion.COMPONENT in names:
            results = onion.measure(scale, listener.announce, listener.done)
            sections.append(Section(onion.COMPONENT, scale.rounds, results))
    return Report(quick, about, sections)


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
