"""Configures qh3, the QUIC library, for `connection.py`.

QUIC requires TLS, but the link inside it authenticates the peer itself. A listener therefore uses an ephemeral
self-signed certificate, and a dialer does not verify it.
"""

from __future__ import annotations

import logging
import ssl
from functools import cache

from qh3.quic.configuration import QuicConfiguration
from qh3.quic.packet import QuicProtocolVersion, encode_quic_retry

from peercore import _core
from peercore.transports.quic.admission import DATAGRAM_BYTES, ID_BYTES, Initial

ALPN = "peercore"
_WINDOW_BYTES = 2 << 20
"""What the peer may send ahead. qh3 grants more as bytes arrive, whether the link reads them or not."""
_IDLE_TIMEOUT_S = 60.0

# Qh3 logs a warning for every normal close and every protocol error of a peer. The stream reports the cause anyway.
logging.getLogger("quic").addFilter(lambda record: not str(record.msg).startswith(("Native peer", "Native protocol")))


def retry_packet(initial: Initial, retry_id: bytes, token: bytes) -> bytes:
    """Return the response that asks a client to send its Initial again, with `token`."""
    return encode_quic_retry(QuicProtocolVersion.VERSION_1, retry_id, initial.source_id, initial.destination_id, token)


@cache
def configuration_for(is_client: bool) -> QuicConfiguration:
    """Return the configuration that all dialers, or all listeners, of this process share."""
    configuration = QuicConfiguration(
        is_client=is_client,
        alpn_protocols=[ALPN],
        verify_mode=ssl.CERT_NONE,
        connection_id_length=ID_BYTES,
        idle_timeout=_IDLE_TIMEOUT_S,
        initial_rtt=0.1,  # so a lost Initial is repeated after 0.3 s
        max_data=_WINDOW_BYTES,
        max_stream_data=_WINDOW_BYTES,
        max_datagram_size=DATAGRAM_BYTES,
        probe_datagram_size=False,  # a size that was found on one path would be kept on the next
    )
    if not is_client:
        certificate, begin, key = _core.ephemeral_certificate().partition(b"-----BEGIN PRIVATE KEY")
        configuration.load_cert_chain(certificate, begin + key)  # qh3 misreads some combined PEM files
    return configuration
