"""What v1.2's three DHT modules share: one table, lookup and store, on the wire of docs/formats/http_dht.md."""
