"""``redis://``, ``nats://`` and ``amqp://``: streams over publish and subscribe (docs/formats/brokers.md)."""
