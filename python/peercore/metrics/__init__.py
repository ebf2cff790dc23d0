"""Figures, health and a dashboard of whatever a process has of peercore::

    from peercore import metrics

    monitor = metrics.register(api=limiter, orders=queue, node=node)    # Prometheus (extra `metrics`)
    monitor.health()                                                    # {"status": "healthy", "reasons": [], ...}
    app = monitor.asgi_app(app)                                         # GET /metrics and GET /health

What there is, how to alert on it, and how to run all this: `docs/how-to/monitoring.md`.
"""

from __future__ import annotations

from typing import Any

from peercore.metrics.dashboard import dashboard
from peercore.metrics.monitor import Monitor

__all__ = ["Monitor", "dashboard", "register"]


def register(registry: Any = None, /, **components: Any) -> Monitor:
    """Show components to Prometheus, each under the name that it is given here; return their Monitor.

    registry: a `prometheus_client.CollectorRegistry`; None: the one that `prometheus_client` serves. To be called once
    for each: what comes later goes to `Monitor.add`. Raises ImportError without the package, ValueError when the
    registry has a monitor already, and what Monitor raises.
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
