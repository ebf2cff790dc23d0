"""WebSockets and v1.2's frame formats: what the connection pool, the drop-ins and the transports share."""
