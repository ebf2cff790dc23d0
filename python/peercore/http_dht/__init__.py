"""What v1.2's three DHT modules share: one table, lookup, store and wire (docs/internals/formats/http_dht.md)."""
