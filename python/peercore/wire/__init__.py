"""The WebSocket implementation and the encoding helpers that several packages share.

The connection pool, the drop-in replacements for v1.2's services and the ``ws://`` transport all need WebSockets. The
C++ core (`peercore._core`) parses handshakes and frames, and this package connects it to asyncio:

1. `websocket_client.py` opens a TCP connection with `happy_eyeballs.py`, and performs the TLS and HTTP handshakes.
2. `websocket_listener.py` performs the server's side of them.
3. Each side then hands its asyncio transport to a `WebSocketConnection` (`websocket_connection.py`), which carries
   messages until it closes with an error from `errors.py`.

`origins.py` tells a server's own web pages from those of other sites.

`json_text.py` and `cbor2_types.py` handle the values that the core's JSON and CBOR codecs leave to Python. "v1.2" is
the Peer Communication Protocol v1.2, whose wire formats peercore must match.
"""
