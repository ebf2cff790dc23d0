"""``redis://``, ``nats://`` and ``amqp://``: streams over publish and subscribe (docs/internals/formats/brokers.md)."""
