"""The ``memory://NAME`` transport, which links nodes within one process without opening a port.

Listeners register their name in a process-wide table. A dial creates a socket pair, and hands one end to the listener
on its own event loop, which may run in another thread.
"""

from __future__ import annotations

import asyncio
import errno
import os
import re
import socket
import threading

from peercore.transports.host import Host, Transport

_listeners: dict[str, tuple[asyncio.AbstractEventLoop, Host]] = {}
_lock = threading.Lock()


def _reset_after_fork() -> None:
    """Drop the parent's listeners, and replace the lock, which another thread may have held during the fork."""
    global _lock
    _lock = threading.Lock()
    _listeners.clear()


os.register_at_fork(after_in_child=_reset_after_fork)


class MemoryTransport(Transport):
    """Connects two nodes by a socket pair. The core switches to shared memory when the link is busy."""

    def check(self, address: str) -> None:
        _name_of(address)

    def may_dial_learned(self, address: str) -> bool:
        return True

    async def listen(self, address: str) -> str:
        name = _name_of(address)
        with _lock:
            if name in _listeners and not _listeners[name][0].is_closed():
                raise OSError(errno.EADDRINUSE, f"cannot listen on {address}: another node of this process does")
            _listeners[name] = asyncio.get_running_loop(), self.host
        return address

    async def dial(self, address: str, peer_id: str) -> socket.socket:
        listener = _listeners.get(_name_of(address))
        if listener is None or listener[0].is_closed():
            raise ConnectionRefusedError("no node of this process listens there")
        loop, host = listener
        ours, theirs = socket.socketpair()
        loop.call_soon_threadsafe(host.accept, theirs, "memory")
        return ours

    async def close(self) -> None:
        with _lock:
            for name in [name for name, (_, host) in _listeners.items() if host is self.host]:
                del _listeners[name]


def _name_of(address: str) -> str:
    name = address.partition("://")[2]
    if not re.fullmatch(r"[^@\0]+", name):
        raise ValueError(f'"{address}" is not a node address: expected memory://NAME, with a name without "@"')
    return name
