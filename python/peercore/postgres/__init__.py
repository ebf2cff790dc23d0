"""Connections to PostgreSQL, for the offline queue and the mesh's tasks.

Both must keep working through failovers, connection poolers and silent network failures, and must accept the URLs that
psql accepts. This package adds that to asyncpg:

1. `libpq.py` parses the URL. It is the only module that can be imported without asyncpg.
2. `server.py` tries the URL's hosts until one has the required role, and detects a pooler. `default_files.py` works
   around unreadable TLS files during the login.
3. `session.py` configures the connection, and runs each operation under a watchdog. Its subclasses, in other packages,
   supply the tables and queries.

A *backend* is the server process behind a connection. A *pooler* is a proxy such as PgBouncer. A backend is *shared* if
the pooler may give it to other clients between transactions, so that no session state can be kept on it.

Errors are raised as sqlite3's exception classes, so that callers handle PostgreSQL and an SQLite file alike.
"""
