"""Drives one qh3 connection, and acts as the asyncio transport of one `Stream`.

qh3 does no I/O. The `Endpoint` passes datagrams to `receive`, and `transmit` sends what qh3 has produced. This module
also adds three things:

- Backpressure. qh3 grants credit whether or not the link reads, so each side sends pause and resume bytes on a
  unidirectional control stream: number 2 from the dialer, and number 3 from the listener.
- Failure detection. A watchdog timer (`_watch`) sends keep-alives, and ends a connection whose peer is silent.
- Address changes. The dialer migrates (`_migrate`), and the listener follows it (`_follow`). Where qh3 cannot do that,
  the connection ends, and the link resumes on a new one.
"""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import Callable
from contextlib import suppress
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING

from qh3.quic import events
from qh3.quic.connection import QuicConnection

from peercore.base import clock, routes
from peercore.transports.quic.admission import destination_id
from peercore.transports.quic.settings import ALPN, configuration_for
from peercore.transports.quic.udp import Address
from peercore.transports.stream import Stream

if TYPE_CHECKING:
    from peercore.transports.quic.endpoint import Endpoint

PAUSE_AT_BYTES = 256 << 10
MAX_UNREAD_BYTES = 16 << 20
"""While the link does not read, the peer is asked to pause at the first limit, and is disconnected at the second."""
KEEP_ALIVE_S = 15.0
"""NATs forget a UDP mapping after 30 s."""
SILENCE_S = 4.0
"""How long a dialer waits for any sign that what it has sent has arrived."""
MOVE_TIMEOUT_S = 1.0
"""How long both sides wait for a new path to work, before the link has to resume on a new connection."""

_LINK_STREAM = 0
_PAUSE = b"\1"
_RESUME = b"\0"
_MAX_UNSENT_BYTES = 256 << 10
_MAX_PATHS = 4
"""qh3 2.1 follows a peer to three further addresses, and never back to one. It then keeps sending to the last."""
_PINGS_AFTER_MOVE = 4
_MOVE_PING_S = 0.02
_STRAGGLERS_S = 0.25
"""After a move, datagrams from the old address may still arrive."""
_LINGER_S = 5.0
"""How long a closed connection waits for the peer after the last of its bytes have left."""


class Connection:
    """Belongs to its endpoint's loop. `opened` gets None when the handshake is complete, or else why it has failed.

    A dialer has no `ids`; a listener has the first destination id of the dialer, and that of the Retry.
    """

    def __init__(self, endpoint: Endpoint, remote: Address, local: str, ids: tuple[bytes, bytes] | None = None) -> None:
        self._endpoint = endpoint
        self._loop = asyncio.get_running_loop()
        self.is_dialer = ids is None
        self._dialled = remote
        self.remote = remote = remote[0].partition("%")[0], remote[1]  # qh3 and the sources of datagrams have no zone
        self.stream = Stream()
        self.opened: asyncio.Future[Exception | None] = self._loop.create_future()
        self.ids: set[bytes] = set()
        self.minds_refusals = True  # whether ICMP's "port unreachable" ends the connection
        self._local = local  # a listener sends from the address that was dialled; a dialer only watches its own
        self._source = remote  # the source of the last datagram, which qh3 may have rejected
        self._paths: set[Address | str] = {local if self.is_dialer else remote}  # where the dialer has been
        self._has_route = True
        self._pings_wanted = 0  # how many more pings must be acknowledged to confirm the peer's move
        self._sent_id = b""  # the connection id in the last sent datagram, for checking ICMP errors
        self._is_open = self._is_closing = self._has_ended = False
        self._is_writing = True
        self._is_held = False  # whether the peer has asked this side to pause
        self._unread: int | None = None  # the bytes that have arrived since `pause_reading`, or None while reading
        self._has_asked_to_pause = self._is_expecting = False
        self._heard_at = clock.monotonic()
        self._moved_at = self._expecting_since = 0.0
        self._timer: asyncio.TimerHandle | None = None  # for qh3's own deadlines
        self._timer_at = 0.0
        self._watchdog: asyncio.TimerHandle | None = None
        self._quic = QuicConnection(
            configuration=configuration_for(self.is_dialer),
            original_destination_connection_id=ids and ids[0],
            retry_source_connection_id=ids and ids[1],
        )
        self._add_id(self._quic.host_cid)
        if ids is None:
            self._quic.connect(remote, self._heard_at)
        else:
            self._add_id(ids[1])
            self._watch_in(endpoint.timeout)

    # -- called by the endpoint

    @property
    def is_open(self) -> bool:
        """Whether the handshake is complete, and the loop still runs."""
        return self._is_open and not self._loop.is_closed()

    def receive(self, datagrams: list[bytes], source: Address) -> None:
        """Take datagrams, and pass their bytes to the stream. `transmit` must follow."""
        if self._has_ended:
            return
        now = clock.monotonic()
        if source == self.remote:
            self._heard_at = now
        try:
            # A listener cannot migrate, but it can say from its new address that it closes.
            self._quic.receive_many_datagrams(datagrams, self.remote if self.is_dialer else source, now)
            if self._is_open and not self.is_dialer:
                self._follow(source, now)
            self._handle_events()
        except Exception as error:  # qh3 raises many kinds for a malformed handshake
            self.end(ConnectionError(f"QUIC has failed: {type(error).__name__}: {error}"))

    def transmit(self) -> None:
        """Send what is due, and set the timer."""
        if self._has_ended:
            return
        now = clock.monotonic()
        try:
            self._send(now)
            is_writing = not self._is_held and self._quic.get_send_buffer_size() <= _MAX_UNSENT_BYTES
        except Exception as error:
            self.end(ConnectionError(f"QUIC has failed: {error}"))
            return
        due = self._quic.get_timer()
        if due is not None and (self._timer is None or due < self._timer_at):  # a timer that fires early is set again
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_later(due - now, self._on_timer)
            self._timer_at = due
        if is_writing != self._is_writing:
            self._is_writing = is_writing
            (self.stream.resume_writing if is_writing else self.stream.pause_writing)()

    def on_refused(self, quoted: bytes) -> None:
        """Handle ICMP's "port unreachable". It must quote the connection id, which off-path attackers do not know."""
        if self.is_dialer and self.minds_refusals and destination_id(quoted) == self._sent_id:
            self.end(ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED)))

    def on_routes_changed(self) -> None:
        """Migrate if this side dialled from a wildcard address; else end if its address is gone."""
        if self.is_dialer and self._endpoint.is_wildcard:
            self._migrate()
        elif routes.is_gone(self._local or self._endpoint.address[0]):
            self._local = ""
            self.end(ConnectionError("this host's address has changed"))

    def end(self, error: Exception | None) -> None:
        """Tell the peer once, and release everything."""
        if self._has_ended:
            return
        self._has_ended = True
        self._endpoint.forget(self)
        if self._loop.is_closed():
            return
        with suppress(Exception):  # qh3 may be what has failed
            self._quic.close()
            last = [datagram for datagram, _ in self._quic.datagrams_to_send(clock.monotonic())]
            for address in {self._dialled} if self.is_dialer else {self.remote, self._source}:
                self._endpoint.send_all(last, address, "" if self.is_dialer else self._local)
        for timer in (self._timer, self._watchdog):
            if timer is not None:
                timer.cancel()
        if not self.opened.done():
            self.opened.set_result(error or ConnectionError("the connection was closed during its handshake"))
        self.stream.connection_lost(error)

    # -- called by the stream

    def write(self, data: bytes) -> None:
        """Send bytes of the link."""
        self._put(_LINK_STREAM, data)
        if self.is_dialer:
            self._expect_response()

    def close(self) -> None:
        """End the stream. QUIC's own close discards what is on its way, so that is left to the peer."""
        if not self._has_ended:
            self._is_closing = True
            self._watch_in(_LINGER_S)
            self._put(_LINK_STREAM, b"", is_last=True)

    def abort(self) -> None:
        """End the connection, and discard what has not left."""
        self.end(None)

    def pause_reading(self) -> None:
        """Count what arrives from now on."""
        self._unread = 0

    def resume_reading(self) -> None:
        """Undo `pause_reading`."""
        self._unread = None
        self._ask_to_pause(False)

    # -- private

    def _put(self, stream_id: int, data: bytes, is_last: bool = False) -> None:
        if self._has_ended:
            return
        try:
            self._quic.send_stream_data(stream_id, data, is_last)
        except Exception as error:  # the peer has closed
            self.end(ConnectionError(f"QUIC has failed: {error}"))
        if not self._endpoint.is_receiving(self):
            self.transmit()

    def _send(self, now: float) -> None:
        for address, group in groupby(self._quic.datagrams_to_send(now), itemgetter(1)):
            datagrams = list(map(itemgetter(0), group))
            if self.is_dialer:
                self._sent_id = destination_id(datagrams[-1])
                self._endpoint.send_all(datagrams, self._dialled)
            else:
                if address[:2] not in self._paths:
                    self.remote = address[:2]
                    self._moved_at = now
                    self._paths.add(self.remote)
                self._endpoint.send_all(datagrams, address[:2], self._local)

    def _can_move_to(self, path: Address | str) -> bool:
        return path not in self._paths and len(self._paths) < _MAX_PATHS

    def _follow(self, source: Address, now: float) -> None:
        """On the listener, notice that the dialer sends from a new address, and confirm the move or give up."""
        is_new = source != self._source
        self._source = source
        if source == self.remote:
            return
        if not self._can_move_to(source):
            if now - self._moved_at > _STRAGGLERS_S or source not in self._paths:
                self.end(ConnectionError("the peer has moved, and needs a new connection"))
        elif is_new and not self._is_closing:
            self._pings_wanted = _PINGS_AFTER_MOVE
            self._confirm_move(now + MOVE_TIMEOUT_S)

    def _confirm_move(self, deadline: float) -> None:
        """Ping until the new path is confirmed, or end the connection at `deadline`.

        Only a ping makes qh3 retransmit what went to the old address. After a loss, qh3 may never switch paths.
        """
        if self._pings_wanted <= 0:
            return
        if clock.monotonic() > deadline:
            self.end(TimeoutError("the peer has moved, and the new path was not confirmed"))
            return
        self._watch_in(_MOVE_PING_S, self._confirm_move, deadline)
        self._ping()

    def _migrate(self) -> None:
        """On the dialer, continue from the host's new source address after the routes have changed."""
        had_route = self._has_route
        self._has_route = False
        try:
            local = routes.source_toward(self._dialled[0])
        except OSError:
            return  # until the next change
        self._has_route = True
        if local != self._local and not (self._is_open and self._can_move_to(local)):
            self.end(ConnectionError("this host has moved, and needs a new connection"))
        elif self._is_open and (local != self._local or not had_route):
            self._local = local
            self._paths.add(local)
            self._moved_at = self._expecting_since = clock.monotonic()
            self._ping()
            if not (self._is_closing or self._has_ended):
                self._watch_in(MOVE_TIMEOUT_S)

    def _handle_events(self) -> None:
        arrived = []
        has_finished = False
        while (event := self._quic.next_event()) is not None and not self._has_ended:
            if isinstance(event, events.StreamDataReceived):
                if event.stream_id == _LINK_STREAM:
                    arrived.append(event.data)
                    has_finished = event.end_stream
                elif event.stream_id == (3 if self.is_dialer else 2) and event.data:
                    self._is_held = event.data.endswith(_PAUSE)
            elif isinstance(event, events.HandshakeCompleted):
                self._on_handshake(event.alpn_protocol)
            elif isinstance(event, events.PingAcknowledged):
                self._pings_wanted -= 1
            elif isinstance(event, events.ConnectionIdIssued):
                self._add_id(event.connection_id)
            elif isinstance(event, events.ConnectionIdRetired):
                self.ids.discard(event.connection_id)
                self._endpoint.by_id.pop(event.connection_id, None)
            elif isinstance(event, events.ConnectionTerminated | events.StreamReset | events.StopSendingReceived):
                self._deliver(b"".join(arrived))
                reason = getattr(event, "reason_phrase", "")[:100]
                self.end(ConnectionError(f"QUIC has ended with code {event.error_code:#x} {reason!r}"))
        if arrived:
            self._deliver(b"".join(arrived))
        if has_finished:
            if not self._is_closing:  # qh3 would tell the peer of a mere close only three timeouts later
                self.close()
                self.transmit()
            self.end(None)

    def _on_handshake(self, protocol: str | None) -> None:
        if protocol != ALPN or self.opened.done():
            self.end(
                ConnectionError(f"the QUIC server there is not a peercore node: it did not choose the protocol {ALPN}")
            )
            return
        self._is_open = self.minds_refusals = True
        self._watch_in(KEEP_ALIVE_S if self.is_dialer else None)
        self.stream.connection_made(self)
        self.opened.set_result(None)
        self._endpoint.on_open(self)

    def _deliver(self, data: bytes) -> None:
        self.stream.data_received(data)
        if self._unread is not None:
            self._unread += len(data)
            if self._unread > MAX_UNREAD_BYTES:
                self._endpoint.counts["quic_overruns"] += 1
                self.end(ConnectionError(f"the peer did not pause within {MAX_UNREAD_BYTES} bytes"))
            elif self._unread > PAUSE_AT_BYTES:
                self._ask_to_pause(True)

    def _ask_to_pause(self, pause: bool) -> None:
        if pause != self._has_asked_to_pause:
            self._has_asked_to_pause = pause
            self._put(2 if self.is_dialer else 3, _PAUSE if pause else _RESUME)

    def _add_id(self, connection_id: bytes) -> None:
        self.ids.add(connection_id)
        self._endpoint.by_id[connection_id] = self

    def _on_timer(self) -> None:
        self._timer = None
        try:
            self._quic.handle_timer(clock.monotonic())
            self._handle_events()
        except Exception as error:
            self.end(ConnectionError(f"QUIC has failed: {error}"))
        self.transmit()

    def _ping(self) -> None:
        try:
            self._quic.send_ping(0)
        except Exception as error:
            self.end(ConnectionError(f"QUIC has failed: {error}"))
            return
        if self.is_dialer:
            self._expect_response()
        self.transmit()

    def _expect_response(self) -> None:
        """Start the timeout for the peer's response, unless one is already running."""
        if self._expecting_since <= self._heard_at:
            self._expecting_since = clock.monotonic()
        if not (self._is_expecting or self._is_closing or self._has_ended):
            self._is_expecting = True
            self._watch_in(SILENCE_S)

    def _watch_in(self, delay: float | None, check: Callable[..., None] | None = None, *arguments: float) -> None:
        """Set the watchdog to call `check`, by default `_watch`, after `delay` seconds. None turns it off."""
        if self._watchdog is not None:
            self._watchdog.cancel()
        callback: Callable[..., None] = check or self._watch
        self._watchdog = None if delay is None else self._loop.call_later(delay, callback, *arguments)

    def _watch(self) -> None:
        """Send a keep-alive, end a silent connection, or check again later.

        UDP has no reset, so silence is how a dialer finds out that the listener has moved or restarted.
        """
        now = clock.monotonic()
        quiet = now - self._heard_at
        self._is_expecting = self._expecting_since > self._heard_at or self._quic.should_wait_for_ack(now)
        if self._is_closing and quiet < SILENCE_S and self._quic.get_send_buffer_size():
            self._watch_in(_LINGER_S)
        elif self._is_closing or not self._is_open:
            self.end(TimeoutError("the peer is silent"))
        elif not self._has_route:  # between two networks. A new dial would fail too, and then back off
            self._watch_in(SILENCE_S)
        elif self._heard_at < self._moved_at:  # a NAT in front of the listener admits only the old address
            self.end(TimeoutError("this host has moved, and the new path was not confirmed"))
        elif not self._is_expecting and quiet < KEEP_ALIVE_S:
            self._watch_in(KEEP_ALIVE_S - quiet)
        elif not self._is_expecting:
            self._ping()
        elif (left := SILENCE_S - min(quiet, now - self._expecting_since)) > 0:
            self._watch_in(left)
        else:
            self.end(TimeoutError(f"the peer has been silent for {SILENCE_S:g} s"))
