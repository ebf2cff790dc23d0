"""Monitor: the components of a process, for Prometheus, health checks and remote status requests.

Monitoring must neither keep a component alive nor fail because one is broken. `Watched` therefore holds each component
by weak reference, and an error in reading it marks only that component as down.
"""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from peercore.base.fork import reset_after_fork
from peercore.base.logs import get_logger
from peercore.metrics.components import COMPONENTS, Component, kinds_of
from peercore.metrics.health import UNHEALTHY, Growth, reasons, worst
from peercore.metrics.peer_limit import PeerLimit
from peercore.metrics.reading import Figures
lazy from peercore.metrics.asgi import MonitorApplication

if TYPE_CHECKING:
    from peercore.metrics.prometheus import Metric as Family
    from peercore.node.handlers import Handler

logger = get_logger("peercore.metrics")


class Watched:
    """One monitored component, with its name.

    With `may_be_unused`, it is not an error if the component is closed, not started, or inherited through a fork. With
    `is_inner`, the component is not `thing` itself, but its attribute named `kind`.
    """

    def __init__(
        self, kind: str, name: str, thing: Any, *, may_be_unused: bool = False, is_inner: bool = False
    ) -> None:
        self._harmless = (RuntimeError,) if may_be_unused else ()
        self.kind = kind
        self.name = name
        self.component: Component = COMPONENTS[kind]
        self._part = kind if is_inner else self.component.part
        self.growth = Growth()
        self._owner = weakref.ref(thing)
        self._failed = False
        self._peer_limit = PeerLimit(self.component) if self.component.by_peer else None
        self._peer_limit_lock = threading.Lock()  # keeps the readings in order
        reset_after_fork(self, Watched._renew_lock)
        self.is_up = False  # as of the last reading; a pool without peers has no figures, and is up all the same

    def _renew_lock(self) -> None:
        self._peer_limit_lock = threading.Lock()

    @property
    def title(self) -> str:
        """The display name, such as ``mesh.node`` for a nested component."""
        return f"{self.name}.{self._part.lstrip('_')}" if self._part else self.name

    @property
    def is_gone(self) -> bool:
        """Whether the component has been garbage collected."""
        return self._owner() is None

    @property
    def thing(self) -> Any:
        """The object that is read; None while there is none."""
        owner = self._owner()
        return getattr(owner, self._part) if self._part and owner is not None else owner

    def figures(self, thing: Any, *, probe: bool = False) -> dict[str, Any]:
        """Read the component's figures. Errors propagate, and the first of a series is logged."""
        self.is_up = False
        try:
            figures = self.component.read(thing)
            if probe and self.component.probe is not None:
                figures |= self.component.probe(thing)
        except self._harmless:
            return {}
        except Exception as error:
            if not self._failed:
                logger.warning(
                    "%s %r reports no metrics: %s",
                    self.component.title,
                    self.name,
                    _text(error),
                    extra={"component": self.title},
                )
            self._failed = True
            raise
        self._failed = False
        self.is_up = True
        return figures

    def bounded_figures(self, thing: Any) -> Figures:
        """Return `figures`, with a pool's peers limited."""
        if self._peer_limit is None:
            return self.figures(thing)
        with self._peer_limit_lock:
            return self._peer_limit.apply(self.figures(thing))

    def bounded_health(self, thing: Any) -> dict[str, Any]:
        """Return `health`, with a pool's peers limited in its figures. All peers count for the status."""
        if self._peer_limit is None:
            return self.health(thing)
        with self._peer_limit_lock:
            report = self.health(thing)
            return report | {"figures": self._peer_limit.apply(report["figures"])} if self.is_up else report

    def health(self, thing: Any) -> dict[str, Any]:
        """Return the component's part of `Monitor.health`."""
        try:
            figures = self.figures(thing, probe=True)
        except Exception as error:
            figures = {}
            found = [(UNHEALTHY, _text(error))]
        else:
            found = list(reasons(self.kind, figures, self.growth)) if figures else []
        return {
            "component": self.kind,
            "status": worst(status for status, _ in found),
            "reasons": [sentence for _, sentence in found],
            "figures": figures,
        }


class Monitor:
    """Reads the metrics and the health of components, as in ``Monitor(orders=queue, api=limiter, node=node)``.

    Each keyword becomes the name of its component. The monitor reads a component only when it is asked, and costs
    nothing in between. It holds the components by weak reference. A closed component counts as down. You can use the
    monitor from any thread, and it needs no event loop.

    A monitor is a Prometheus collector, so you can pass it to ``prometheus_client.REGISTRY.register``.
    `peercore.metrics.register` creates and registers a monitor in one step.

    Raises
    ------
    TypeError
        An object is not a component that peercore can monitor.
    """

    _registry: Any = None
    """The `CollectorRegistry` that `asgi_app` shows; None: that of `prometheus_client`, and this monitor."""

    def __init__(self, /, **components: Any) -> None:
        self._watched: dict[str, Watched] = {}
        self.add(**components)

    def add(self, /, **components: Any) -> None:
        """Watch further components. A component replaces an earlier component of the same name.

        Raises
        ------
        TypeError
            An object is not a component that peercore can monitor.
        """
        others = [watched for watched in self._watched.values() if watched.name not in components]
        new = [Watched(kind, name, thing) for name, thing in components.items() for kind in kinds_of(thing)]
        new += [Watched(kind, each.name, each.thing, is_inner=True) for each in new for kind in each.component.inner]
        self._watched = {watched.title: watched for watched in [*others, *new]}

    def health(self) -> dict[str, Any]:
        """Return the health of all components, as a dict that can be encoded as JSON.

        Some checks look at how a counter has grown recently. They take effect from the second call on, because the
        first call has nothing to compare with.

        The call may block for a second while a queue's file is locked. On an event loop, use
        ``await asyncio.to_thread(monitor.health)``.

        Returns
        -------
        dict
            ``status`` is the worst status of any component. It is ``"healthy"``, ``"degraded"`` if something works less
            well than it should, or ``"unhealthy"`` if something does not work. ``reasons`` is a list with one sentence
            for each problem.

            ``components`` maps each name to a dict with that component's own ``status`` and ``reasons``. In that dict,
            ``component`` is the kind of the component, and ``figures`` holds all its counters and gauges. A pool
            has them for 100 peers, and their sums for the others.
        """
        components: dict[str, Any] = {}
        for watched, thing in self._alive():
            components[watched.title] = watched.bounded_health(thing)
        return {
            "status": worst(each["status"] for each in components.values()),
            "reasons": [
                f"{name}: {reason}" for name, component in components.items() for reason in component["reasons"]
            ],
            "components": components,
        }

    def collect(self) -> Iterator[Family]:
        """Yield the current metrics for ``prometheus_client``, which calls this method at each scrape.

        Raises
        ------
        ImportError
            The extra ``metrics`` is not installed.
        """
        from peercore.metrics.families import families

        yield from families(
            (watched.kind, watched.name, _figures_or_none(watched, thing)) for watched, thing in self._alive()
        )

    def describe(self) -> Iterator[Family]:
        """Yield the metrics without samples. ``prometheus_client`` uses them to detect duplicate names."""
        from peercore.metrics.families import families

        yield from families(())

    def asgi_app(self, app: Any = None) -> MonitorApplication:
        """Return an ASGI application that serves ``GET /health`` and ``GET /metrics``.

        ``/health`` responds with the result of `health`. Its HTTP status is 503 if that result is ``"unhealthy"``, and
        otherwise 200. ``/metrics`` responds with the text that Prometheus scrapes, which includes the other metrics of
        the registry. Both paths also accept HEAD.

        Parameters
        ----------
        app
            Your own ASGI application. It receives all requests, including those for the two paths. If it has its own
            ``/health`` or ``/metrics``, the monitor adds to that response. ``/health`` then gains only ``status``, and
            needs no credentials unless it is the application's own route. If the application rejects or redirects a
            request for ``/metrics``, that response is sent unchanged. Without an application, there is no
            authentication.
        """
        return MonitorApplication(lambda: self.health(), self, self._registry, app)  # `health` may be patched later

    def answer_to(self, *peer_ids: str) -> Handler:
        """Return a message handler that responds to the given peers with the result of `health`.

        Any other sender gets None. Set the handler with ``node.on("status", monitor.answer_to(peer_id))``. The command
        ``python -m peercore status`` sends requests of that type.
        """

        async def tell(message: Any) -> Any:
            allowed = message.sender in peer_ids and message.verified
            return await asyncio.to_thread(self.health) if allowed else None

        return tell

    def _alive(self) -> Iterator[tuple[Watched, Any]]:
        for title, watched in list(self._watched.items()):
            if watched.is_gone:
                self._watched.pop(title, None)
            elif (thing := watched.thing) is not None:
                yield watched, thing

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {', '.join(self._watched)}>"


def _figures_or_none(watched: Watched, thing: Any) -> dict[str, Any] | None:
    try:
        return watched.bounded_figures(thing)
    except Exception:  # `Watched.figures` has logged it
        return None


def _text(error: Exception) -> str:
    return str(error) or type(error).__name__
