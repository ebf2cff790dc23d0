"""The ``redis://``, ``nats://`` and ``amqp://`` transports, for nodes that can reach a common message broker.

A link needs a reliable byte stream, but publish/subscribe may lose or duplicate messages. This package therefore runs a
small TCP-like protocol on top of it (docs/internals/formats/brokers.md). A dial passes through these files:

1. `transport.py` parses the address (`address.py`), and picks the `Connection` for that broker and login.
2. `connection.py` connects through a `Client` (`client.py`), which `redis.py`, `nats.py` and `amqp.py` implement.
3. `multiplexer.py` publishes an OPEN frame (`frames.py`) under the listener's name until an ACK comes back.
4. A `Channel` (`channel.py`) at each end then carries the bytes, with retransmission and flow control.

Terms:

- A *subject* is a Redis channel, a NATS subject or an AMQP routing key.
- A *name* is the last part of an address. It selects the subject on which a listener accepts streams.
- An *inbox* is a random id. It selects the subject on which a node receives the frames of all its streams.
- A *login* is the credentials for a broker. Advertised addresses and error messages never contain them.
"""
