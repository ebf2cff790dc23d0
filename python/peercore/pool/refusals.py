"""v1.2's three exception classes, for requests that the pool itself refuses.

Unlike the exceptions in `errors`, these do not derive from aiohttp's, so they are cheap to import.
"""

from __future__ import annotations

from peercore.base.failures.unsent import Unsent


class ConnectionPoolError(Exception):
    """The base class of the errors with which the pool itself refuses a request."""


class CircuitBreakerOpenError(ConnectionPoolError):
    """The peer failed too often: its circuit breaker lets no request through.

    Unlike in v1.2, it is a `ConnectionPoolError`.
    """

    _unsent = Unsent.BREAKER_OPEN


class PeerNotRegisteredError(ConnectionPoolError):
    """No peer of that id is registered, or it was unregistered while the request was in flight."""
