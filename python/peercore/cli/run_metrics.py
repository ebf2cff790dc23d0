"""Starts the `peercore.metrics.collector` process for ``run --metrics``.

The sockets are bound here, so that a port conflict is reported before the program starts. The environment variable
`COLLECTOR` gives the program's workers the name of the collector's Unix socket, and its secret.
"""

from __future__ import annotations

import atexit
import importlib.util
import os
import secrets
import socket
import subprocess
import sys

from peercore.base.extras import needs_extra
from peercore.base.monitored import COLLECTOR
from peercore.base.platform import require_linux


def start_collector(address: str) -> None:
    """Serve at ``PORT`` or ``HOST:PORT``.

    Raises ValueError if that is no address or is taken, ImportError, and NotPorted.
    """
    require_linux("option --metrics")
    host, _, port = address.rpartition(":")
    if not (port.isascii() and port.isdigit() and 0 < int(port) < 65536):
        raise ValueError(f"option --metrics needs PORT or HOST:PORT, with a port from 1 to 65535, got {address!r}")
    host = host.strip("[]") or "127.0.0.1"
    with needs_extra("metrics", "option --metrics"):
        # Do not import it. It reads environment variables on import, which the program may not have set yet.
        if importlib.util.find_spec("prometheus_client") is None:
            raise ModuleNotFoundError(name="prometheus_client")
    try:
        http = socket.create_server((host, int(port)), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    except OSError as error:
        raise ValueError(f"option --metrics: cannot listen on {address}: {error.strerror}") from None
    name = f"peercore-metrics-{secrets.token_hex(8)}"
    os.environ[COLLECTOR] = f"{name} {secrets.token_hex(16)}"
    with http, socket.create_server(f"\0{name}", family=socket.AF_UNIX) as workers:
        descriptors = http.fileno(), workers.fileno()
        command = [sys.executable, "-m", "peercore.metrics.collector", *map(str, descriptors)]
        # In its own session, Ctrl-C does not end it before the workers.
        collector = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, pass_fds=descriptors, start_new_session=True
        )
    atexit.register(_stop, collector, os.getpid())


def _stop(collector: subprocess.Popen[bytes], parent: int) -> None:
    """Free the port before the program ends, so that it can be started again at once."""
    with collector:
        if os.getpid() == parent:
            collector.kill()
