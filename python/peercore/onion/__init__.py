"""Messages over relays of which none knows both sender and receiver."""
