"""Metrics, health checks and a dashboard for the peercore components of a process.

A component is an object such as a node, a queue or a rate limiter. You give each component a name::

    from peercore import metrics

    monitor = metrics.register(api=limiter, orders=queue, node=node)    # Prometheus (extra `metrics`)
    monitor.health()                                                    # {"status": "healthy", "reasons": [], ...}
    app = monitor.asgi_app(app)                                         # GET /metrics and GET /health

docs/advanced/monitoring.md shows how to serve the metrics and alert on them.

Components keep their own counters, and this package reads them on demand. A request takes these steps:

1. ``asgi.py`` receives ``GET /metrics`` or ``GET /health``, and calls the `Monitor` in ``monitor.py``.
2. The monitor looks up each component's *kind*, such as ``"queue"``, in the table in ``components.py``.
3. That kind's function in ``reading.py`` returns the component's *figures*, a dict of its raw counters and gauges.
4. ``families.py`` converts the figures to Prometheus metrics, or ``health.py`` applies its rules to them.

``peercore run --metrics`` monitors an unmodified program, which may have many worker processes. In each one,
``worker.py`` reports the components to a separate process, ``collector.py``, which sums them with ``totals.py``.
"""

from __future__ import annotations

from typing import Any

from peercore.metrics.dashboard import dashboard
from peercore.metrics.monitor import Monitor

__all__ = ["Monitor", "dashboard", "register"]


def register(registry: Any = None, /, **components: Any) -> Monitor:
    """Create a `Monitor` for the components, register it with Prometheus, and return it.

    Call this function once for each registry. To watch further components later, use `Monitor.add`.

    Parameters
    ----------
    registry
        A ``prometheus_client.CollectorRegistry``. None means the default registry of ``prometheus_client``.
    **components
        The components to watch. Each keyword becomes the name of its component.

    Raises
    ------
    ImportError
        The extra ``metrics`` is not installed.
    ValueError
        The registry already has a monitor.
    TypeError
        An object is not a component that peercore can monitor.
    """
    from peercore.metrics.prometheus import REGISTRY

    monitor = Monitor(**components)
    monitor._registry = REGISTRY if registry is None else registry
    try:
        monitor._registry.register(monitor)
    except ValueError:  # its text lists every metric
        raise ValueError(
            "this registry has a monitor already: give the components to its `add`, or register(CollectorRegistry(), …)"
        ) from None
    return monitor
