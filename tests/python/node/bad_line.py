"""Two networks and a bad line between them: packets come late, overtake each other, or get lost.

Each network is a namespace of the kernel's with one device, so TCP is the kernel's own. The line is a process that
carries IP packets from one device to the other, as tc's netem would, which many kernels do not have:
`bad_line.py DEVICE DEVICE DELAY JITTER LOSS`, the devices being file descriptors. It ends when its input does.
"""

from __future__ import annotations

import contextlib
import fcntl
import heapq
import os
import random
import select
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterator

DEVICE = b"line"
LARGEST_PACKET = 1 << 16
MOST_UNDER_WAY = 1000  # packets, netem's default; a sender that is too quick loses the rest

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000  # linux/if_tun.h
SIOCSIFFLAGS, SIOCSIFADDR, SIOCSIFNETMASK, IFF_UP = 0x8914, 0x8916, 0x891C, 0x1  # linux/sockios.h, linux/if.h


class Network:
    """A network with one host in it."""

    def __init__(self, host: str) -> None:
        """Raises OSError where the system does not allow it."""
        self.host = host
        with _elsewhere(os.unshare):
            self.device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
            self._namespace = _current()
            fcntl.ioctl(self.device, TUNSETIFF, struct.pack("16sH22x", DEVICE, IFF_TUN | IFF_NO_PI))
        for request, address in ((SIOCSIFADDR, host), (SIOCSIFNETMASK, "255.255.255.0")):
            self._configure(request, struct.pack("HH4s", socket.AF_INET, 0, socket.inet_aton(address)))
        self.plug(True)

    @contextlib.contextmanager
    def inside(self) -> Iterator[None]:
        """Meanwhile this thread's new sockets and processes belong there."""
        with _elsewhere(os.setns, self._namespace):
            yield

    def plug(self, connected: bool) -> None:
        """Connect the host with the line, or cut it off."""
        self._configure(SIOCSIFFLAGS, struct.pack("H", IFF_UP if connected else 0))

    def _configure(self, request: int, value: bytes) -> None:
        with self.inside(), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
            fcntl.ioctl(any_socket, request, struct.pack("16s24s", DEVICE, value))

    def close(self) -> None:
        """End it, once nothing is in it any more."""
        os.close(self.device)
        os.close(self._namespace)


def refusal() -> str:
    """Why there can be no such networks here; empty if there can."""
    try:
        Network("10.0.0.1").close()
    except OSError as error:
        return f"the system allows no network namespaces with devices of their own: {error}"
    return ""


@contextlib.contextmanager
def bad_line(delay: float = 0.05, jitter: float = 0.01, loss: float = 0.02) -> Iterator[tuple[Network, Network]]:
    """Two networks with a line between them. Seconds each way, more or less by so many, and the share that is lost."""
    with contextlib.ExitStack() as stack:
        ends = []
        for host in ("10.0.0.1", "10.0.0.2"):
            ends.append(Network(host))
            stack.callback(ends[-1].close)
        devices = [end.device for end in ends]
        command = [sys.executable, __file__, *map(str, (*devices, delay, jitter, loss))]
        stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=devices))
        yield ends[0], ends[1]


def carry(devices: tuple[int, int], delay: float, jitter: float, loss: float) -> None:
    """Be the line. Its luck is the same in every run."""
    other = dict(zip(devices, reversed(devices), strict=True))
    chance = random.Random(1)
    under_way: list[tuple[float, int, bytes]] = []
    poll = select.poll()
    for each in (sys.stdin.fileno(), *devices):
        poll.register(each, select.POLLIN)
    while True:
        wait = max(under_way[0][0] - time.monotonic(), 0) * 1000 if under_way else None
        for ready, _ in poll.poll(wait):
            if ready not in other:
                return
            with contextlib.suppress(BlockingIOError):
                while True:
                    packet = os.read(ready, LARGEST_PACKET)
                    if chance.random() >= loss and len(under_way) < MOST_UNDER_WAY:
                        arrival = time.monotonic() + chance.uniform(delay - jitter, delay + jitter)
                        heapq.heappush(under_way, (arrival, other[ready], packet))
        while under_way and under_way[0][0] <= time.monotonic():
            _, to, packet = heapq.heappop(under_way)
            with contextlib.suppress(OSError):  # the host there is cut off
                os.write(to, packet)


def _current() -> int:
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


@contextlib.contextmanager
def _elsewhere(call: Callable[..., None], *arguments: int) -> Iterator[None]:
    """Take this thread to another namespace by a call, and back again."""
    before = _current()
    try:
        call(*arguments, os.CLONE_NEWNET)
        try:
            yield
        finally:
            os.setns(before, os.CLONE_NEWNET)
    finally:
        os.close(before)


if __name__ == "__main__":
    first, second = map(int, sys.argv[1:3])
    carry((first, second), *map(float, sys.argv[3:6]))
