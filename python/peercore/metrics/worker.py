"""Reports a worker process's components to the collector of ``peercore run --metrics``.

The program is unmodified and registers nothing, so `report` is called whenever a component is constructed. The first
call connects to the collector, and starts a thread that answers its requests. The `collector` argument has the name of
an abstract Unix socket and a secret, separated by a space.
"""

from __future__ import annotations

import itertools
import os
import socket
import sys
import threading
from contextlib import suppress
from multiprocessing.connection import Connection
from types import FrameType
from typing import Any

from peercore import cbor
from peercore.metrics.components import kinds_of
from peercore.metrics.health import HEALTHY
from peercore.metrics.monitor import Watched

# The stack frames to skip when looking for the line that created a component. "decorator" belongs to `rate_limit`.
_CONSTRUCTORS = ("__init__", "construct_and_report", "decorator")


class _Reporter:
    """This process's components by serial number, and its connection to the collector."""

    def __init__(self) -> None:
        self._collector = ""
        self._watched: dict[int, Watched] = {}
        self._inherited: dict[int, dict[str, Any]] = {}
        self._numbers = itertools.count()
        self._lock = threading.RLock()
        self._connection: Connection | None = None
        os.register_at_fork(after_in_child=self._after_fork)

    def add(self, component: object, place: str, collector: str) -> None:
        with self._lock:
            self._collector = collector
            self._watched = {number: each for number, each in self._watched.items() if not each.is_gone}
            taken = {each.name for each in self._watched.values()}
            names = itertools.chain([place], (f"{place}#{n}" for n in itertools.count(2)))
            name = next(name for name in names if name not in taken)
            for kind in kinds_of(component):
                self._watched[next(self._numbers)] = Watched(kind, name, component, may_be_unused=True)
            if self._connection is None:
                self._connect()

    def _connect(self) -> None:
        name, secret = self._collector.split()
        with suppress(OSError), socket.socket(socket.AF_UNIX) as stream:  # a process may outlive the collector
            stream.connect(f"\0{name}")
            self._connection = Connection(stream.detach())
            self._connection.send_bytes(secret.encode())
            threading.Thread(target=self._serve, args=(self._connection,), name="peercore metrics", daemon=True).start()

    def _serve(self, connection: Connection) -> None:
        with suppress(EOFError, OSError):
            while connection.recv_bytes():
                with self._lock:
                    watched = list(self._watched.items())
                reports = {number: self._report(number, each) for number, each in watched if each.thing is not None}
                connection.send_bytes(cbor.encode(reports))

    def _report(self, number: int, watched: Watched) -> dict[str, Any]:
        report = watched.health(watched.thing)
        if False in (report["figures"].get("running"), report["figures"].get("has_peer_service")):
            report |= {"status": HEALTHY, "reasons": []}  # the program need not use all that it makes
        inherited = self._inherited.get(number, {})
        return report | {"name": watched.name, "title": watched.title, "up": watched.is_up, "inherited": inherited}

    def _after_fork(self) -> None:
        """Give a forked child its own connection, and record the inherited counts for the collector to subtract."""
        self._lock = threading.RLock()
        if self._connection is None:
            return
        self._connection.close()
        for number, watched in self._watched.items():  # the parent reports what was counted so far
            with suppress(Exception):
                self._inherited[number] = watched.component.read(watched.thing)
        self._connect()


_reporter = _Reporter()


def report(component: object, collector: str) -> None:
    """Report a new component. It is named after the line that made it, which is the same in every worker."""
    frame: FrameType = sys._getframe(1)
    while frame.f_code.co_name in _CONSTRUCTORS and frame.f_back is not None:
        frame = frame.f_back
    module = str(frame.f_globals.get("__name__")).replace("__mp_main__", "__main__")
    where = frame.f_code.co_name if module.startswith("peercore.") else frame.f_lineno
    _reporter.add(component, f"{module}:{where}", collector)
