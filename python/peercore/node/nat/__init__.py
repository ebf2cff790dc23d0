"""Reaching nodes behind NATs: reservations at relays, hole punching, and port mappings by UPnP."""
