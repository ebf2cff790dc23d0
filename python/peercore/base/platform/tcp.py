"""Detects dead TCP peers: the options for keepalive, and the time since a connection last received anything."""

from __future__ import annotations

import asyncio
import math
import socket
import struct
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from peercore.base.platform import POSIX

if sys.platform == "darwin":
    _IDLE = socket.TCP_KEEPALIVE
    _USER_TIMEOUT, _USER_TIMEOUT_UNIT_MS = 0x80, 1000  # TCP_RXT_CONNDROPTIME, which Python does not name
else:
    _IDLE = socket.TCP_KEEPIDLE
    _USER_TIMEOUT, _USER_TIMEOUT_UNIT_MS = socket.TCP_USER_TIMEOUT, 1

_LAST_DATA_RECEIVED_MS = struct.Struct("52xI")  # in Linux's `struct tcp_info`


def tune_keepalive(
    connection: socket.socket, *, idle_s: int = 0, interval_s: int = 0, count: int = 0, user_timeout_ms: int = 0
) -> None:
    """Set the timing of keepalive probes, which SO_KEEPALIVE enables. 0 keeps the system's default. Raises OSError.

    The first probe follows `idle_s` of silence, and up to `count` are sent, `interval_s` apart. `user_timeout_ms`
    limits the wait for sent data to be acknowledged. On Linux it also replaces `count`.
    """
    options = {
        _IDLE: idle_s,
        socket.TCP_KEEPINTVL: interval_s,
        socket.TCP_KEEPCNT: count,
        _USER_TIMEOUT: math.ceil(user_timeout_ms / _USER_TIMEOUT_UNIT_MS),
    }
    for option, value in options.items():
        if value > 0:
            connection.setsockopt(socket.IPPROTO_TCP, option, value)


def silence_meter(transport: asyncio.Transport) -> Callable[[], float]:
    """Return a function for the seconds since bytes last arrived, or infinity if that is unknown.

    Call it on the transport's loop. The transport's protocol must be an `asyncio.Protocol`.
    """
    if not POSIX:
        return partial(_kernel_silence_s, transport)
    timed = _TimedProtocol(transport.get_protocol())
    transport.set_protocol(timed)  # type: ignore[arg-type]
    return timed.silence_s


def _kernel_silence_s(transport: asyncio.Transport) -> float:
    if sys.platform == "linux" and (connection := transport.get_extra_info("socket")):
        with suppress(OSError, struct.error):  # such as on a Unix socket
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_DATA_RECEIVED_MS.size)
            return float(_LAST_DATA_RECEIVED_MS.unpack(info)[0] / 1000)
    return math.inf


class _TimedProtocol:
    """Wraps a protocol and records when it last received data, which the kernel of macOS does not report."""

    def __init__(self, protocol: Any) -> None:
        self._protocol = protocol
        self._now = asyncio.get_running_loop().time
        self._received_at = self._now()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._protocol, name)

    def data_received(self, data: bytes) -> None:
        self._received_at = self._now()
        self._protocol.data_received(data)

    def silence_s(self) -> float:
        return self._now() - self._received_at
