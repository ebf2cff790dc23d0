"""The rate limiter's exception, by itself: the connection pool raises it too, and needs nothing else from here."""


class RateLimitExceeded(Exception):
    """A caller went over its limit. v1.2's `connection_pool` imports it from `rate_limiter` (fault F30)."""
