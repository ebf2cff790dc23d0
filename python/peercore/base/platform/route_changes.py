"""Reports changes of the host's IP addresses and routes, from Linux's netlink notifications.

The notifications are not parsed: each watcher checks for itself whether it is affected. The POSIX build has no such
notifications, and leaves it to timeouts to notice a dead connection.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from weakref import WeakValueDictionary

from peercore.base.fork import reset_after_fork
from peercore.base.platform import POSIX

_GROUPS = 0x1 | 0x10 | 0x40 | 0x100 | 0x400
"""The rtnetlink(7) groups to subscribe to: devices, and the addresses and routes of IPv4 and IPv6."""
_SETTLE_S = 0.005
"""The debounce delay. One change of network causes a burst of notifications."""


def watch(on_change: Callable[[], None]) -> Callable[[], None]:
    """Call `on_change` on the running loop when addresses or routes change. Return a function that unsubscribes.

    Nothing is polled. Where netlink is forbidden, and in the POSIX build, `on_change` is never called.
    """
    if POSIX:
        return lambda: None
    loop = asyncio.get_running_loop()
    try:
        netlink = _netlinks[id(loop)] = _netlinks.get(id(loop)) or _Netlink(loop)
    except OSError:
        return lambda: None
    netlink.watchers.append(on_change)
    return partial(netlink.remove, on_change)


class _Netlink:
    """One socket for all watchers on a loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.watchers: list[Callable[[], None]] = []
        self._loop = loop
        self._timer: asyncio.TimerHandle | None = None
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
        try:
            self._socket.bind((0, _GROUPS))
        except OSError:
            self._socket.close()
            raise
        with suppress(OSError):  # SOL_NETLINK, NETLINK_NO_ENOBUFS: notices may be lost, since none is parsed
            self._socket.setsockopt(270, 5, 1)
        loop.add_reader(self._socket.fileno(), self._read)
        reset_after_fork(self, _Netlink._close)

    def remove(self, watcher: Callable[[], None]) -> None:
        self.watchers.remove(watcher)
        if self.watchers or self._socket.fileno() < 0:
            return
        if not self._loop.is_closed():
            self._loop.remove_reader(self._socket.fileno())
            if self._timer is not None:
                self._timer.cancel()
        self._close()

    def _close(self) -> None:
        _netlinks.pop(id(self._loop), None)
        self._socket.close()

    def _read(self) -> None:
        with suppress(OSError):
            while self._socket.recv(1):
                pass
        if self._timer is None:
            self._timer = self._loop.call_later(_SETTLE_S, self._report)

    def _report(self) -> None:
        self._timer = None
        for watcher in list(self.watchers):
            watcher()


_netlinks: WeakValueDictionary[int, _Netlink] = WeakValueDictionary()
"""The netlink socket of each event loop, by the loop's `id`."""
