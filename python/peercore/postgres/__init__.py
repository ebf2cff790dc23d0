"""Connections to PostgreSQL, for the offline queue and the mesh's tasks.

`libpq` reads a URL, `server` finds a host that suits, and a `session` runs operations on it. Only `libpq` can be
imported without asyncpg.
"""
