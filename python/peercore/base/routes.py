"""Detects changes of the host's IP addresses and routes, as when a laptop switches networks.

Connections from the old address just go silent, and timeouts are slow to notice that. QUIC and NAT traversal therefore
subscribe to the notifications of `platform/route_changes.py`, and check here whether they are affected.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from peercore.base.platform import route_changes


def source_toward(ip: str) -> str:
    """Return the address from which the host would now send to `ip`. Sends nothing. Raises OSError without a route."""
    with _probe(ip) as probe:
        probe.connect(socket.getaddrinfo(ip, 9, flags=socket.AI_NUMERICHOST)[0][4])  # any port will do
        return str(probe.getsockname()[0])


def is_gone(ip: str) -> bool:
    """Return whether the host no longer has this address."""
    try:
        with _probe(ip) as probe:
            probe.bind((ip, 0))
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False


def _probe(ip: str) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET, socket.SOCK_DGRAM)


@contextmanager
def on_move(ip: str, callback: Callable[[], None]) -> Iterator[None]:
    """During the block, call `callback` whenever the host's source address for reaching `ip` changes."""
    source = ""

    def check() -> None:
        nonlocal source
        with suppress(OSError):  # without any route, the old address may still come back
            last = source
            source = source_toward(ip)
            if last not in ("", source):
                callback()

    unwatch = route_changes.watch(check)
    try:
        check()
        yield
    finally:
        unwatch()
