"""A UDP socket for `Endpoint`, with three Linux features that asyncio's datagram transport lacks.

- Segmentation offload (GSO and GRO) sends or receives many datagrams in one system call.
- PKTINFO tells a wildcard socket which local address a datagram was sent to, so that it can reply from there.
- The error queue reports ICMP's "port unreachable", so that a dial to a closed port fails quickly.
"""

from __future__ import annotations

import asyncio
import errno
import select
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import groupby

from peercore.base.fork import reset_after_fork
from peercore.base.platform import require_linux

Address = tuple[str, int]
"""An IP address and a port. An IPv4 address is never in its IPv6 form."""

Arrival = tuple[list[bytes], Address, str]
"""Datagrams, their source, and the local IP address to which they were sent, if that is not the bound one."""

# Linux's numbers, which the module `socket` lacks.
_UDP_SEGMENT = 103
_UDP_GRO = 104
_MAPPED = "::ffff:"
_BUFFER_BYTES = 4 << 20
_MAX_RUN = 50
"""How many equal-sized datagrams one system call sends. Together with a shorter last one, they must fit into 64 KiB."""
_MAX_READS = 32
"""The limit on reads in one iteration of the event loop."""


class UdpSocket:
    """A non-blocking socket on the running event loop. It drops what it cannot send at once, as the network may.

    `on_refused` gets the destination and the beginning of a datagram for which "port unreachable" came back.
    """

    def __init__(
        self,
        address: Address,
        on_arrivals: Callable[[list[Arrival]], None],
        on_refused: Callable[[Address, bytes], None],
    ) -> None:
        require_linux("QUIC")
        if not hasattr(select, "epoll"):
            raise OSError(errno.ENOSYS, "QUIC needs select.epoll, which gevent has removed")
        self._loop = asyncio.get_running_loop()
        self._on_arrivals = on_arrivals
        self._on_refused = on_refused
        self._is_ipv6 = ":" in address[0]
        self._may_segment = True
        self._socket = socket.socket(socket.AF_INET6 if self._is_ipv6 else socket.AF_INET, socket.SOCK_DGRAM)
        try:
            self._set_options(is_wildcard=address[0] in ("0.0.0.0", "::"))
            self._socket.bind(self._native(address))
            # The loop watches this epoll and not the socket, since uvloop drops a descriptor that reports an error.
            self._poller = select.epoll(1)
        except OSError:
            self._socket.close()
            raise
        self.address: Address = self._socket.getsockname()[:2]
        self._poller.register(self._socket, select.EPOLLIN)
        self._loop.add_reader(self._poller.fileno(), self._read)
        reset_after_fork(self, UdpSocket._release)  # or a forked child would keep the port in use

    def send(self, datagrams: list[bytes], address: Address, local: str = "") -> None:
        """Send datagrams, from the IP address `local` if that is given."""
        source = [self._source_option(local)] if local else []
        for run in runs(datagrams):
            if len(run) == 1 or not self._may_segment:
                for datagram in run:
                    self._send(datagram, source, address)
                continue
            segments = (socket.SOL_UDP, _UDP_SEGMENT, struct.pack("H", len(run[0])))
            if self._send(b"".join(run), [*source, segments], address) in (errno.EIO, errno.EINVAL, errno.EMSGSIZE):
                failures = [self._send(datagram, source, address) for datagram in run]
                self._may_segment = any(failures)  # if single sends work, segmentation was the problem: turn it off

    def send_nearby(self, datagram: bytes, address: Address, hops: int) -> None:
        """Send a datagram with a time to live."""
        option = (socket.IPPROTO_IPV6, socket.IPV6_HOPLIMIT) if ":" in address[0] else (socket.SOL_IP, socket.IP_TTL)
        self._send(datagram, [(*option, struct.pack("i", hops))], address)

    def close(self) -> None:
        """Release the port."""
        if not self._poller.closed and not self._loop.is_closed():
            self._loop.remove_reader(self._poller.fileno())
        self._release()

    def _release(self) -> None:
        self._poller.close()
        self._socket.close()

    def _set_options(self, is_wildcard: bool) -> None:
        self._socket.setblocking(False)
        options = [
            (socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES),
            (socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER_BYTES),
            (socket.SOL_UDP, _UDP_GRO, 1),
            (socket.SOL_IP, socket.IP_RECVERR, 1),
        ]
        if self._is_ipv6:
            options += [(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0), (socket.IPPROTO_IPV6, socket.IPV6_RECVERR, 1)]
            options += [(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, int(is_wildcard))]
        else:
            options += [(socket.SOL_IP, socket.IP_PKTINFO, int(is_wildcard))]
        for option in options:
            with suppress(OSError):  # older kernels and sandboxes lack some, and the socket works without
                self._socket.setsockopt(*option)
        try:
            self._socket.setsockopt(socket.SOL_UDP, _UDP_SEGMENT, 0)
        except OSError:
            self._may_segment = False

    def _native(self, address: Address) -> tuple[str | int, ...]:
        """Return an address in the form that this socket's address family needs."""
        if "%" in address[0]:  # a zone is a field of its own
            return socket.getaddrinfo(*address, flags=socket.AI_NUMERICHOST)[0][4]  # type: ignore[return-value]
        return (_MAPPED + address[0], address[1]) if self._is_ipv6 and ":" not in address[0] else address

    def _source_option(self, local: str) -> tuple[int, int, bytes]:
        """Return the ancillary data for `sendmsg` that sets the source address to `local`."""
        if not self._is_ipv6:
            return socket.SOL_IP, socket.IP_PKTINFO, bytes(4) + socket.inet_aton(local) + bytes(4)
        ip, _, device = local.partition("%")
        packed = socket.inet_pton(socket.AF_INET6, ip if ":" in ip else _MAPPED + ip)
        return socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, packed + struct.pack("i", int(device or 0))

    def _send(self, data: bytes, options: list[tuple[int, int, bytes]], address: Address) -> int:
        """Send, and return 0 or an errno.

        Try twice, since a failure may only report an earlier datagram's ICMP error.
        """
        for _ in range(2):
            try:
                self._socket.sendmsg([data], options, 0, self._native(address))
            except OSError as error:
                failure = error.errno or errno.EIO
            else:
                return 0
        return failure

    def _read(self) -> None:
        arrivals: list[Arrival] = []
        has_failed = False
        for _ in range(_MAX_READS):
            try:
                data, options, _, source = self._socket.recvmsg(65535, 128)
            except OSError as error:
                has_failed = not isinstance(error, BlockingIOError)
                break
            datagrams = [data]
            local = ""
            for level, kind, value in options:
                if level == socket.SOL_UDP:  # the kernel has joined several datagrams of this size
                    size = struct.unpack("i", value)[0]
                    datagrams = [data[start : start + size] for start in range(0, len(data), size)]
                elif kind == socket.IP_PKTINFO:
                    local = socket.inet_ntoa(value[4:8])
                else:
                    local = socket.inet_ntop(socket.AF_INET6, value[:16]).removeprefix(_MAPPED)
                    local += f"%{source[3]}" if source[3] else ""  # a link-local source is reached by its device
            arrivals.append((datagrams, (source[0].removeprefix(_MAPPED), source[1]), local))
        if arrivals:
            self._on_arrivals(arrivals)
        if has_failed or not arrivals:
            self._read_errors()

    def _read_errors(self) -> None:
        for _ in range(_MAX_READS):
            try:
                quoted, options, _, target = self._socket.recvmsg(64, 512, socket.MSG_ERRQUEUE)
            except OSError:
                return
            for _, kind, value in options:
                if (
                    kind in (socket.IP_RECVERR, socket.IPV6_RECVERR)
                    and struct.unpack_from("I", value)[0] == errno.ECONNREFUSED
                ):
                    self._on_refused((target[0].removeprefix(_MAPPED), target[1]), quoted)


def runs(datagrams: list[bytes]) -> Iterator[list[bytes]]:
    """Yield the datagrams in groups that the kernel can cut apart again: of one size, but for a shorter last one."""
    run: list[bytes] = []
    for size, group in groupby(datagrams, len):
        alike = list(group)
        if run and size < len(run[0]):
            run.append(alike.pop(0))
        for start in range(0, len(alike), _MAX_RUN):
            if run:
                yield run
            run = alike[start : start + _MAX_RUN]
        if not alike:
            yield run
            run = []
    if run:
        yield run
