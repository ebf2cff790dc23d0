"""``redis://``, ``nats://`` and ``amqp://``: streams over a broker's publish and subscribe (docs/formats/brokers.md)."""
