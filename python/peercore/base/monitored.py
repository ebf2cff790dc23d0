"""Lets ``peercore run --metrics`` find the components of an unmodified program.

The command sets an environment variable. If it is set at import time, the `monitored` decorator wraps a class's
constructor to register each instance with the metrics collector. Otherwise the decorator costs nothing.
"""

from __future__ import annotations

import functools
import os
from typing import Any

COLLECTOR = "PEERCORE_METRICS_COLLECTOR"
"""Set by ``run --metrics``: the name of the collector's socket and a secret, with a blank between them."""


def monitored[Class: type[Any]](component: Class) -> Class:
    """Decorate a class so that its instances report their metrics under ``run --metrics``."""
    if collector := os.environ.get(COLLECTOR):
        construct = component.__init__

        @functools.wraps(construct)
        def construct_and_report(self: object, /, *arguments: Any, **options: Any) -> None:
            construct(self, *arguments, **options)
            from peercore.metrics.worker import report

            report(self, collector)

        component.__init__ = construct_and_report
    return component
