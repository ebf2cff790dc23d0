"""How ``run --metrics`` finds the components of a program that knows nothing of it."""

from __future__ import annotations

import functools
import os
from typing import Any, TypeVar

COLLECTOR = "PEERCORE_METRICS_COLLECTOR"
"""Set by ``run --metrics``: the name of the collector's socket and a secret, with a blank between them."""

_Class = TypeVar("_Class", bound=type[Any])


def monitored(component: _Class) -> _Class:
    """Have the objects of a class reported below ``run --metrics``. Elsewhere the class stays as it is."""
    if collector := os.environ.get(COLLECTOR):
        construct = component.__init__

        @functools.wraps(construct)
        def construct_and_report(self: object, /, *arguments: Any, **options: Any) -> None:
            construct(self, *arguments, **options)
            from peercore.metrics.worker import report

            report(self, collector)

        component.__init__ = construct_and_report
    return component
